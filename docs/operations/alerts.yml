# Prometheus alert rules for walrus-wal. Adjust the thresholds to your service.
groups:
  - name: walrus-wal
    rules:
      - alert: WalrusPaused
        expr: 'walrus_status{status="paused"} == 1'
        for: 1m
        labels:
          severity: page
        annotations:
          summary: '{{ $labels.log }} is paused by a full disk or by retention.maxBytes'
          runbook: 'docs/operations/runbook.md#the-disk-is-full'
      - alert: WalrusFailed
        expr: 'max without (status) (walrus_status{status="failed"}) == 1 or increase(walrus_failures_total[5m]) > 0'
        for: 0m
        labels:
          severity: page
        annotations:
          summary: '{{ $labels.log }} has failed'
          runbook: 'docs/operations/runbook.md#the-log-has-failed'
      - alert: WalrusConsumerStopped
        expr: 'walrus_consumer_state{state="stopped"} == 1'
        for: 1m
        labels:
          severity: page
        annotations:
          summary: 'Consumer {{ $labels.consumer }} of {{ $labels.log }} has stopped'
          runbook: 'docs/operations/runbook.md#a-consumer-has-stopped'
      - alert: WalrusKeysRetrying
        expr: 'walrus_consumer_retrying_keys > 0'
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: 'Consumer {{ $labels.consumer }} of {{ $labels.log }} has failing keys, which hold retention and erasure'
          runbook: 'docs/operations/runbook.md#some-keys-keep-failing'
      - alert: WalrusConsumerStalled
        expr: 'walrus_consumer_stalled_seconds > 0'
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: 'Consumer {{ $labels.consumer }} of {{ $labels.log }} gets no call through'
          runbook: 'docs/operations/runbook.md#a-consumer-has-stopped'
      # A consumer that gives up its entries neither lags nor stalls. The count covers a day, so that it also adds up on a
      # quiet log. The alert resolves half an hour after the last one.
      - alert: WalrusConsumerGivingUp
        expr: 'increase(walrus_consumer_given_up_entries_total[1d]) > 5 and increase(walrus_consumer_given_up_entries_total[30m]) > 0'
        for: 0m
        labels:
          severity: ticket
        annotations:
          summary: 'Consumer {{ $labels.consumer }} of {{ $labels.log }} keeps skipping or dead-lettering entries'
          runbook: 'docs/operations/runbook.md#a-consumer-gives-up-entries'
      - alert: WalrusConsumerLagGrows
        expr: 'deriv(walrus_consumer_lag_entries[15m]) > 0 and walrus_consumer_lag_entries > 10000'
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: 'Consumer {{ $labels.consumer }} of {{ $labels.log }} has growing lag'
          runbook: 'docs/operations/runbook.md#a-consumer-has-stopped'
      # A log without deletions or compact() has no such gauge. If a log deletes entries that need no erasure, leave it
      # out, as in {log!="documents"}.
      # The gauge starts at 0 in each process, so the rule looks back across restarts and changes of owner. If each
      # instance has its own log, add `instance` to the labels.
      - alert: WalrusErasureOverdue
        expr: 'time() - max by (job, log) (max_over_time(walrus_compaction_timestamp_seconds[1d])) > 86400'
        for: 6d
        labels:
          severity: ticket
        annotations:
          summary: 'compact() has not completed in {{ $labels.log }} for about a week'
          runbook: 'docs/operations/runbook.md#erasure-is-overdue'
      - alert: WalrusSlowSync
        expr: 'histogram_quantile(0.99, rate(walrus_sync_duration_seconds_bucket[5m])) > 1'
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: 'p99 fsync latency of {{ $labels.log }} exceeds 1 s'
          runbook: 'docs/operations/runbook.md#syncs-are-slow'
      - alert: WalrusManyProducers
        expr: 'walrus_producers > 800'
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: '{{ $labels.log }} has {{ $value }} of at most 1,024 producers'
          runbook: 'docs/operations/runbook.md#there-are-too-many-producers'
      - alert: WalrusFollowerBehind
        expr: 'walrus_follower_unconfirmed_entries > 0'
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: 'A follower of {{ $labels.log }} is waiting for its crashed writer'
          runbook: 'docs/operations/runbook.md#a-follower-is-lagging'
      - alert: WalrusShipperFailed
        expr: 'walrus_shipper_state{state="failed"} == 1'
        for: 0m
        labels:
          severity: page
        annotations:
          summary: 'Archiving {{ $labels.log }} to {{ $labels.archive }} has failed'
          runbook: 'docs/operations/runbook.md#the-archive-is-lagging'
      - alert: WalrusArchiveBehind
        expr: 'walrus_shipper_lag_seconds > 300'
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: 'Archive {{ $labels.archive }} lags {{ $labels.log }} by more than 5 minutes'
          runbook: 'docs/operations/runbook.md#the-archive-is-lagging'
