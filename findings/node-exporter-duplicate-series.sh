#!/usr/bin/env bash
# If two files of node_exporter's textfile collector contain the same series, it serves the first one and reports no error to Prometheus.
#
# The scrape succeeds, node_textfile_scrape_error is 0, and both files have their node_textfile_mtime_seconds.  Only the exporter's log
# mentions the duplicate.  So if two backup jobs each write the time of their last success, no alert can fire for the second.
# Way out: give every series a label that identifies its file.
#
# Seen on 2027-01-04 with node_exporter 1.5.0 of Debian 12:
#     last_success 1        node_textfile_scrape_error 0
# Needs apt with the package lists of Debian 12.
set -euo pipefail
cd "$(mktemp -d)"
trap 'kill $(jobs -p) 2> /dev/null; wait; rm -rf "$PWD"' EXIT

apt-get download --quiet=2 prometheus-node-exporter=1.5.0-1+b6 2> /dev/null
dpkg-deb --extract prometheus-node-exporter_*.deb .

printf '# HELP last_success The time\nlast_success 1\n' > first.prom
printf '# HELP last_success The time\nlast_success 2\n' > second.prom
address=127.0.0.1:$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
usr/bin/prometheus-node-exporter --collector.disable-defaults --collector.textfile --collector.textfile.directory . \
    --web.listen-address "$address" 2> /dev/null &
said=$(curl --silent --fail --retry 30 --retry-connrefused --retry-delay 1 "http://$address/metrics" | grep -E '^(last_success|node_textfile_scrape_error)')
echo "$said"
[ "$said" = "last_success 1
node_textfile_scrape_error 0" ]
