# Alerts for problems that need an operator.  `bft doctor DIR` then says more.  docs/reference/metrics.md, Alerts
#
# Scrape each cluster as one job, named `bft` or `bft/NAME`.  The job may cover all replicas, or only your own.
#
# Up to f replicas may report anything, including extra series and labels.  So an alert about the cluster counts each
# instance once, with `group by (job, instance)`, and requires `job:bft_reports_needed` instances that agree.  The
# matcher instance="" keeps out a series of that name that a replica has exported itself.
#
# `increase` needs two samples, and Prometheus takes one a minute unless told otherwise: so no range is shorter than [2m].
groups:
  - name: bft
    rules:
      # f + 1, from the number of replicas that the replicas export; if fewer report, all of them.  It is at least two
      # if two report, because one of the two could lower the median.
      - record: job:bft_reports_needed
        expr: >
          clamp_min(floor((quantile by (job) (0.5, max by (job, instance) (bft_replicas)) - 1) / 3) + 1, 2)
          <= count by (job) (group by (job, instance) (bft_replicas))
          or count by (job) (group by (job, instance) (bft_replicas))

      # --- the cluster
      - alert: BftNoQuorum
        expr: >
          count by (job) (group by (job, instance) (bft_voting_replicas < bft_quorum))
          >= on (job) job:bft_reports_needed{instance=""}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The replicas that report for {{ $labels.job }} hear no quorum: the cluster has stopped, or they are cut off from it."
      - alert: BftNoReplicaAnswers
        expr: max by (job) (up{job=~"bft|bft/.+"}) == 0 or absent(up{job=~"bft|bft/.+"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: None of the replicas that Prometheus scrapes answers, so the cluster may have stopped.
      - alert: BftClusterVanished
        expr: group by (job) (max_over_time(up{job=~"bft|bft/.+"}[1h])) unless group by (job) (up)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "All targets of {{ $labels.job }} have disappeared within the last hour. Unless you deleted it, the cluster has stopped."
      - alert: BftNoProgress
        expr: >
          count by (job) (group by (job, instance) (
            bft_queue{queue="pending"} > 0
            and on (job, instance) changes(bft_last_executed[2m]) == 0
            and on (job, instance) bft_transferring == 0
          )) >= on (job) job:bft_reports_needed{instance=""}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Requests wait in {{ $labels.job }}, and nothing is executed."
      - alert: BftNoFaultTolerance
        expr: >
          count by (job) (group by (job, instance) (bft_voting_replicas == bft_quorum < bft_replicas))
          >= on (job) job:bft_reports_needed{instance=""}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Only a quorum of {{ $labels.job }} votes, so the next fault stops the cluster."
      # Also covers a replica that is no target: another member's, or a pod that cannot be scheduled.
      - alert: BftReplicaMissing
        expr: >
          count by (job) (group by (job, instance) (bft_voting_replicas > bft_quorum and bft_voting_replicas < bft_replicas))
          >= on (job) job:bft_reports_needed{instance=""}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A replica of {{ $labels.job }} does not vote; `bft cluster status` names it."
      - alert: BftReplicaProvenFaulty
        expr: >
          count by (job) (group by (job, instance) (bft_evidence > 0))
          >= on (job) job:bft_reports_needed{instance=""}
        labels: {severity: critical}
        annotations:
          summary: "A replica of {{ $labels.job }} signed two statements that contradict each other; `bft evidence list` names it."
      # The second half holds when the replicas name different tenants.  `for` exceeds the range, so that a single view
      # change raises no alert.
      - alert: BftRequestsWaitTooLong
        expr: >
          count by (job, tenant) (group by (job, instance, tenant) (max_over_time(bft_overdue_wait_seconds[2m])))
          >= on (job) group_left job:bft_reports_needed{instance=""}
          or on (job) count by (job) (group by (job, instance) (max_over_time(bft_overdue_wait_seconds[2m])))
          >= on (job) job:bft_reports_needed{instance=""}
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: >-
            Requests of {{ or $labels.tenant "several tenants" }} wait longer than the request timeout. If the cluster makes progress,
            either the tenant queues much expensive work, or the primary is slow or faulty.
      - alert: BftFrequentViewChanges
        expr: >
          count by (job) (group by (job, instance) (increase(bft_view_changes_total[15m]) > 5))
          >= on (job) job:bft_reports_needed{instance=""}
        labels: {severity: warning}
        annotations:
          summary: "View changes are frequent in {{ $labels.job }}; replicas are slow, cut off or faulty."
      - alert: BftStoreNearlyFull
        expr: >
          count by (job) (group by (job, instance) (bft_store_bytes / bft_store_bytes_max > 0.9))
          >= on (job) job:bft_reports_needed{instance=""}
        labels: {severity: warning}
        annotations:
          summary: The store is nearly full, and a full store takes no new data. Delete something, or raise its limit with `bft policy apply`.
      - alert: BftQuotaNearlyExhausted
        expr: >
          count by (job, scope, unit) (group by (job, instance, scope, unit) (bft_quota_used / bft_quota_max > 0.9))
          >= on (job) group_left job:bft_reports_needed{instance=""}
        labels: {severity: warning}
        annotations:
          summary: "The quota of {{ $labels.unit }} of {{ $labels.scope }} is nearly used up. Delete something there, or raise the quota with `bft policy apply`."
      # By the word of the replicas, or of `bft ca show --metrics` under any other job.
      - alert: BftCertificateExpiresSoon
        expr: >
          count by (job, holder) (group by (job, instance, holder) (bft_certificate_expiry_timestamp_seconds - time() < 30 * 86400))
          >= on (job) group_left job:bft_reports_needed{instance=""}
          or count by (job, holder) (bft_certificate_expiry_timestamp_seconds{job!~"bft|bft/.+"} - time() < 30 * 86400)
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.holder }} expires within 30 days; `bft doctor` says how to renew it."
      - alert: BftServiceFails
        expr: >
          count by (job, occasion) (group by (job, instance, occasion) (increase(bft_service_failures_total[30m]) > 0))
          >= on (job) group_left job:bft_reports_needed{instance=""}
        labels: {severity: warning}
        annotations:
          summary: "The service's code raises an exception in a {{ $labels.occasion }}; `bft doctor` names the line."

      # --- a single replica, by its own word.  A rule fails if two of its series differ only in a label that it sets.
      - alert: BftReplicaDown
        expr: group by (job, instance) (up{job=~"bft|bft/.+"} == 0)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer."
      - alert: BftReplicaNotReady
        expr: group by (job, instance) (bft_ready == 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} runs, but does not vote, lags behind, or hears no quorum; its /readyz says which."
      - alert: BftImageNotRolledOut
        expr: group by (job, instance) (bft_image_outdated == 1)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not run the image that was applied; `bft cluster restart` rolls it out."
      # A scrape may take 10 s, and replicas refuse a proposal whose time is 30 s away.
      - alert: BftClockSkew
        expr: group by (job, instance) (abs(bft_time_seconds - timestamp(bft_time_seconds)) > 12)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The clocks of {{ $labels.instance }} and of Prometheus differ by more than 12 s."
      - alert: BftDiskSpaceLow
        expr: group by (job, instance) (bft_disk_space_low == 1)
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full: delete data from the store, or enlarge the disk."
      - alert: BftDiskFillingUp
        expr: group by (job, instance) (bft_disk_free_bytes < 2e9 and predict_linear(bft_disk_free_bytes[6h], 86400) < 0)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day."
      - alert: BftJournalCutShort
        expr: group by (job, instance, cause) (bft_journal_cut_short == 1)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps less of the journal than journal_size allows ({{ $labels.cause }}); `bft doctor` says more."

      # --- archives
      - alert: BftArchiveFallsBehind
        expr: >
          max by (job, instance, archive) (bft_journal_archive_lag_bytes)
          > on (job, instance) group_left max by (job, instance) (bft_journal_bytes_allowed) / 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The archive of {{ $labels.archive }} lacks half of the journal that {{ $labels.instance }} can keep: sync it before batches are lost."
      - alert: BftArchiveSyncFails
        expr: group by (job, instance) (time() - bft_archive_success_timestamp_seconds > 7200)
        labels: {severity: warning}
        annotations:
          summary: "The archive at {{ $labels.instance }} has not been synced for two hours; the log of `bft journal sync` says why."
