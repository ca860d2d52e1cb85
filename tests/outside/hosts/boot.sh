#!/usr/bin/env bash
# boot.sh NAME IMAGE WHEELS: run one host of machines.py, in its folder and in a mount namespace of its own.
set -euo pipefail
name=$1 image=$2 wheels=$3

mkdir -p work root
mount -t overlay overlay -o "lowerdir=$image,upperdir=disk,workdir=work" root
cp ../host_key ../user_key.pub root/etc/ssh/

# Each systemd needs a control group to itself, below the test's own.
own_group() {
    local group
    group=$1$(sed -n "s/^[0-9]*:$2://p" /proc/self/cgroup)/$name
    mkdir -p "$group"
    echo "$group"
    echo $$ > "$group/cgroup.procs"
}
{
    for place in /sys/fs/cgroup /sys/fs/cgroup/unified; do
        if [[ -e $place/cgroup.controllers ]]; then own_group "$place" ''; fi
    done
    if [[ -d /sys/fs/cgroup/systemd ]]; then own_group /sys/fs/cgroup/systemd name=systemd; fi
} > control_groups

# The host shuts down if the test is killed.
exec setpriv --pdeathsig TERM systemd-nspawn --quiet --boot --directory=root --machine="$name" --register=no --keep-unit \
    --network-namespace-path="/run/netns/$name" --bind-ro="$wheels:/srv/wheels" --resolv-conf=off --link-journal=no \
    --console=read-only --rlimit="RLIMIT_NOFILE=1024:$(ulimit -Hn)"
