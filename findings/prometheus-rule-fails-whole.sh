#!/usr/bin/env bash
# In Prometheus, one odd moment or one odd series fails a whole query or a whole alerting rule, not only its own part.
#
# `topk(scalar(count(up)), x)` looks harmless, but `scalar` of nothing is NaN.  So a graph whose range has one moment without targets fails
# altogether, although `x` is empty at that moment too.  And an alerting rule that sets the label `severity` fails for all instances if two
# series of one instance differ only in that label.
# Way out: give `topk` a constant, and aggregate each alert's expression to the labels that you mean.
#
# Seen on 2026-12-30 with Prometheus 2.42.0 of Debian 12:
#     Scalar value NaN overflows int64
#     vector contains metrics with the same labelset after applying alert labels
# Needs apt with the package lists of Debian 12.
set -euo pipefail
cd "$(mktemp -d)"
trap 'rm -rf "$PWD"' EXIT

apt-get download --quiet=2 prometheus=2.42.0+ds-5+deb12u1 2> /dev/null
dpkg-deb --extract prometheus_*.deb .

cat > range.yml << 'YAML'
tests:
  - interval: 1m
    input_series: [{series: up, values: _ _ 1 1}, {series: x, values: _ _ 5 5}]
    promql_expr_test: [{expr: "max_over_time(topk(scalar(count(up)), x)[3m:1m])", eval_time: 3m}]
YAML
cat > rules.yml << 'YAML'
groups: [{name: disks, rules: [{alert: DiskFull, expr: disk_full == 1, labels: {severity: critical}}]}]
YAML
cat > labels.yml << 'YAML'
rule_files: [rules.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'disk_full{instance="a"}', values: 1x2}
      - {series: 'disk_full{instance="b", severity="low"}', values: 1x2}
      - {series: 'disk_full{instance="b", severity="high"}', values: 1x2}
    alert_rule_test: [{eval_time: 1m, alertname: DiskFull}]
YAML
{ usr/bin/promtool test rules range.yml labels.yml || true; } &> said
grep --only-matching 'Scalar value NaN overflows int64' said
grep --only-matching 'vector contains metrics with the same labelset after applying alert labels' said
