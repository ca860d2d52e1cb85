#!/usr/bin/env bash
# install.sh [STEP...]: install the programs that the tests run, and those of the given steps of the release check.
# Only root and CI install anything, from Debian's packages.  Anybody else is told what is missing, with exit code 1.
set -euo pipefail

# Each is a name on PATH or the path of a file, followed by its package.
programs=(
    ansible-playbook=ansible-core dpkg-scanpackages=dpkg-dev ip=iproute2 mmdebstrap=mmdebstrap systemd-nspawn=systemd-container
    curl=curl etcd=etcd-server etcdctl=etcd-client git=git node=nodejs openssl=openssl pg_ctlcluster=postgresql
    /usr/sbin/pgbouncer=pgbouncer promtool=prometheus softhsm2-util=softhsm2 sqlite3=sqlite3
    ssh=openssh-client /usr/sbin/sshd=openssh-server strace=strace
)
for step in "$@"; do
    case $step in
        spec) programs+=(java=default-jre-headless) ;;
        slow) programs+=(chromium=chromium nginx=nginx npm=npm) ;;
        clients) programs+=(
            go=golang-go javac=default-jdk-headless tsc=node-typescript
            /usr/share/gocode/src/gopkg.in/validator.v2=golang-gopkg-validator.v2-dev
            /usr/share/java/geronimo-annotation-1.3-spec.jar=libgeronimo-annotation-1.3-spec-java
        ) ;;
        kubelet) programs+=(
            buildah=buildah containerd=containerd iptables=iptables runc=runc
            /usr/lib/cni/bridge=containernetworking-plugins
        ) ;;
    esac
done

is_installed() { if [[ $1 = /* ]]; then [ -e "$1" ]; else command -v "$1" > /dev/null; fi; }
missing() { for each in "${programs[@]}"; do is_installed "${each%=*}" || printf ' %s' "${each#*=}"; done; }
as_root() { if [ $EUID = 0 ]; then "$@"; else sudo --non-interactive "$@"; fi; }

if [ -n "$(missing)" ] && is_installed apt-get && { [ $EUID = 0 ] || [ -n "${CI:-}" ]; }; then
    # shellcheck disable=SC2046  # one word for each package
    { as_root apt-get update -qq && as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $(missing) > /dev/null; } || true
fi
[ -z "$(missing)" ] || { echo "error: the tests need more programs: apt-get install$(missing)" >&2; exit 1; }
