#!/usr/bin/env bash
# The first process of the namespaces that tests/outside/kubernetes/node.py creates: starts a Kubernetes of one node.
# It runs in the node's directory, where node.py has put the configuration.  When it ends, everything in the namespaces ends.
set -euo pipefail
address=$1

# /proc is still the machine's, so this is the pid by which others enter the namespaces.
read -r pid_outside _ < /proc/self/stat

mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /sys/fs/cgroup
while IFS=: read -r _ controllers _; do
    [[ -n $controllers ]] || continue
    place=/sys/fs/cgroup/${controllers#name=}
    mkdir "$place"
    mount -t cgroup -o "${controllers/name=/none,name=}" cgroup "$place"
done < /proc/self/cgroup

# The kubelet would change these settings for the whole machine.  It finds the values that it wants in files instead.
while read -r setting value; do
    echo "$value" > "/run/${setting//\//-}"
    mount --bind "/run/${setting//\//-}" "/proc/sys/$setting"
done << END
kernel/keys/root_maxbytes 25000000
kernel/keys/root_maxkeys 1000000
kernel/panic 10
kernel/panic_on_oops 1
vm/overcommit_memory 1
vm/panic_on_oom 0
END

mkdir lib log
mount --bind lib /var/lib
mount --bind log /var/log
mount --bind resolv.conf /etc/resolv.conf
mount --make-rshared /

hostname node
ip link set lo up
ip link add pods address 02:00:00:00:00:01 type bridge
ip address add "$address/24" dev pods
ip link set pods up
ip route add default dev pods  # for the addresses of Services

start() { "$@" &> "log/$1.log" & }

start containerd --config containerd.toml
start etcd --data-dir /run/etcd
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$address" --service-cluster-ip-range 10.96.0.0/24 \
    --tls-cert-file node.crt --tls-private-key-file node.key --client-ca-file node.crt --authorization-mode RBAC \
    --service-account-issuer node --service-account-key-file node.key --service-account-signing-key-file node.key \
    --kubelet-client-certificate node.crt --kubelet-client-key node.key --kubelet-preferred-address-types InternalIP \
    --feature-gates MutatingAdmissionPolicy=true --runtime-config admissionregistration.k8s.io/v1beta1=true
echo "$pid_outside" > pid

until kubectl --kubeconfig system.conf get --raw /readyz &> /dev/null; do sleep 1; done
start kube-controller-manager --kubeconfig system.conf --leader-elect=false --secure-port 0 --root-ca-file node.crt --node-monitor-grace-period 5m
start kube-scheduler --kubeconfig system.conf --leader-elect=false --secure-port 0
start kube-proxy --kubeconfig system.conf --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0 --oom-score-adj 0
start kubelet --kubeconfig system.conf --config kubelet.json --node-ip "$address"
start coredns -conf Corefile
wait
