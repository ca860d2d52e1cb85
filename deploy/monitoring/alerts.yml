# Alerts for problems that need an operator.  `bft doctor DIR` then says more.
#
# Up to f replicas may report anything, so an alert about the cluster needs f+1 replicas that report the same;
# floor((count(up{job="bft"}) - 1) / 3) is f.
#
# `increase` needs two samples, and Prometheus takes one a minute unless told otherwise: so no range is shorter than [2m].
groups:
  - name: bft
    rules:
      - alert: BftNoProgress
        expr: >
          sum(bft_queue{queue="pending"} > bool 0) > floor((count(up{job="bft"}) - 1) / 3)
          and sum(increase(bft_executed_batches_total[2m]) > bool 0) <= floor((count(up{job="bft"}) - 1) / 3)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Requests wait and nothing is executed.
      - alert: BftNoFaultTolerance
        expr: (sum(bft_active) or vector(0)) <= count(up{job="bft"}) - floor((count(up{job="bft"}) - 1) / 3)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Too few replicas vote to tolerate a further fault. The cluster works, but the next fault stops it.
      - alert: BftReplicaProvenFaulty
        expr: sum(bft_evidence > bool 0) > floor((count(up{job="bft"}) - 1) / 3)
        labels: {severity: critical}
        annotations:
          summary: A replica signed two statements that contradict each other; `bft evidence list` names it.
      # The inner `max` counts a replica once, however many series the replica sends.  The second half holds when the
      # replicas name different tenants.  `for` exceeds the range, so that a single view change raises no alert.
      - alert: BftRequestsWaitTooLong
        expr: >
          count by (tenant) (max by (tenant, instance) (max_over_time(bft_overdue_wait_seconds[2m])))
          > scalar(floor((count(up{job="bft"}) - 1) / 3))
          or on () count(max by (instance) (max_over_time(bft_overdue_wait_seconds[2m])))
          > floor((count(up{job="bft"}) - 1) / 3)
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: >-
            Requests of {{ or $labels.tenant "several tenants" }} wait longer than the request timeout. If the cluster makes progress,
            either the tenant queues much expensive work, or the primary is slow or faulty.
      - alert: BftStoreNearlyFull
        expr: sum(bft_store_bytes / bft_store_bytes_max > bool 0.9) > floor((count(up{job="bft"}) - 1) / 3)
        labels: {severity: warning}
        annotations:
          summary: The store is nearly full, and a full store takes no new data. Delete something, or raise its limit with `bft policy apply`.
      - alert: BftQuotaNearlyExhausted
        expr: sum by (scope, unit) (bft_quota_used / bft_quota_max > bool 0.9) > scalar(floor((count(up{job="bft"}) - 1) / 3))
        labels: {severity: warning}
        annotations:
          summary: "The quota of {{ $labels.unit }} of {{ $labels.scope }} is nearly used up. Delete something there, or raise the quota with `bft policy apply`."
      - alert: BftCertificateExpiresSoon
        # By the word of f + 1 replicas, or of `bft ca show --metrics` under any other job.
        expr: >
          count by (holder) (bft_certificate_expiry_timestamp_seconds{job="bft"} - time() < 30 * 86400)
          > scalar(floor((count(up{job="bft"}) - 1) / 3))
          or count by (holder) (bft_certificate_expiry_timestamp_seconds{job!="bft"} - time() < 30 * 86400)
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.holder }} expires within 30 days; `bft doctor` says how to renew it."
      - alert: BftServiceFails
        expr: >
          sum by (occasion) (increase(bft_service_failures_total[30m]) > bool 0)
          > scalar(floor((count(up{job="bft"}) - 1) / 3))
        labels: {severity: warning}
        annotations:
          summary: "The service's code raises an exception in a {{ $labels.occasion }}; `bft doctor` names the line."
      - alert: BftReplicaDown
        expr: up{job="bft"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer: one of the f replicas that may fail."
      - alert: BftReplicaNotVoting
        expr: bft_active == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} runs, but does not vote: the replica is recovering, or a view change does not end."
      - alert: BftClockSkew
        expr: increase(bft_rejections_total{reason="proposal time outside the bound of the local clock"}[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} or of the primary is wrong."
      - alert: BftFrequentViewChanges
        expr: sum(increase(bft_view_changes_total[15m]) > bool 5) > floor((count(up{job="bft"}) - 1) / 3)
        labels: {severity: warning}
        annotations:
          summary: View changes are frequent; replicas are slow, cut off or faulty.
      - alert: BftDiskSpaceLow
        expr: bft_disk_space_low == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full: delete data from the store, or enlarge the disk."
      - alert: BftDiskFillingUp
        expr: bft_disk_free_bytes < 2e9 and predict_linear(bft_disk_free_bytes[6h], 86400) < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day."
      - alert: BftArchiveFallsBehind
        expr: bft_journal_archive_lag_bytes > ignoring(archive) group_left bft_journal_bytes_allowed / 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The archive of {{ $labels.archive }} lacks half of the journal that {{ $labels.instance }} can keep: sync it before batches are lost."
      - alert: BftArchiveSyncFails
        expr: time() - bft_archive_success_timestamp_seconds > 7200
        labels: {severity: warning}
        annotations:
          summary: "The archive at {{ $labels.instance }} has not been synced for two hours; the log of `bft journal sync` says why."
      - alert: BftJournalCutShort
        expr: bft_journal_cut_short == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps less of the journal than journal_size allows ({{ $labels.cause }}); `bft doctor` says more."
