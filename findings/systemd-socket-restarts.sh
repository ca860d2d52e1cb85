#!/usr/bin/env bash
# For a service that fails at its start, systemd's restart settings mean something else once a client waits at its socket.
#
# 1. With `Restart=always`, the service's start limit also fails the socket unit.  The port stays closed after the limit's interval.
# 2. `RestartPreventExitStatus` does not stop the starts, and `RestartSec` no longer spaces them: the waiting connection triggers the
#    service again at once, until the socket's trigger limit closes the port too.
# Way out: `StartLimitIntervalSec=0`, `TriggerLimitIntervalSec=0`, and `Restart=always` with a `RestartSec` for every exit code.
#
# Seen on 2027-01-04 with systemd 252.39 of Debian 12:
#     limited: failed service-start-limit-hit, 5 starts
#     prevented: failed trigger-limit-hit, 20 starts
#     patient: active success, 1 starts
# Needs root, and apt with the package lists of Debian 12.  Exits with 1 if the output differs.
set -euo pipefail
if [[ ${1:-} != inside ]]; then exec unshare --mount bash "$0" inside; fi
cd "$(mktemp -d)"
groups=()
clean_up() {
    kill "${manager:-}" && wait
    for group in "${groups[@]}"; do find "$group" -depth -type d -delete; done
    rm -rf "$PWD"
}
trap clean_up EXIT

apt-get download --quiet=2 {systemd,libsystemd-shared}=252.39-1~deb12u2 2> /dev/null
for package in *.deb; do dpkg-deb --extract "$package" .; done
LD_LIBRARY_PATH=$(echo "$PWD"/usr/lib/*/systemd)
export LD_LIBRARY_PATH XDG_RUNTIME_DIR=$PWD/runtime SYSTEMD_UNIT_PATH=$PWD/units:$PWD/usr/lib/systemd/user HOME=$PWD
mkdir -m 700 runtime units
mount -t tmpfs tmpfs /run
mkdir -p /run/systemd/system

unit() {  # name, the service's [Unit], its [Service], the socket's settings
    printf '[Unit]\n%b\n[Service]\nExecStart=sh -c "echo >> %s; exit 3"\n%b\n' "$2" "$PWD/$1.starts" "$3" > "units/$1.service"
    printf '[Socket]\nListenStream=%s\n%b\n' "$PWD/$1.sock" "$4" > "units/$1.socket"
}
unit limited 'StartLimitIntervalSec=5' 'Restart=always' ''
unit prevented 'StartLimitIntervalSec=0' 'Restart=always\nRestartSec=60\nRestartPreventExitStatus=3' ''
unit patient 'StartLimitIntervalSec=0' 'Restart=always\nRestartSec=60' 'TriggerLimitIntervalSec=0'

# A manager needs a control group of its own.
for place in /sys/fs/cgroup: /sys/fs/cgroup/unified: /sys/fs/cgroup/systemd:name=systemd; do
    if [[ -e ${place%:*}/cgroup.procs ]]; then
        groups+=("${place%:*}$(sed -n "s/^[0-9]*:${place#*:}://p" /proc/self/cgroup)/finding-$$")
    fi
done
(
    for group in "${groups[@]}"; do mkdir "$group" && echo "$BASHPID" > "$group/cgroup.procs"; done
    exec lib/systemd/systemd --user --unit=basic.target --log-target=null
) &
manager=$!
timeout 30 sh -c 'until [ -e runtime/systemd/private ]; do sleep 0.1; done'

for name in limited prevented patient; do
    bin/systemctl --user start "$name.socket"
    python3 -c "import socket; socket.socket(socket.AF_UNIX).connect('$name.sock')"
done
sleep 10
for name in limited prevented patient; do
    show() { bin/systemctl --user show --value --property="$1" "$name.socket"; }
    echo "$name: $(show ActiveState) $(show Result), $(wc --lines < "$name.starts") starts"
done | tee said
diff - said << 'END'
limited: failed service-start-limit-hit, 5 starts
prevented: failed trigger-limit-hit, 20 starts
patient: active success, 1 starts
END
