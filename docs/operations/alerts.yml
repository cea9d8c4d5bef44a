# Alert rules for Prometheus; docs/operations/metrics.md says what the figures mean. The thresholds are a start: they know nothing of your service.
groups:
  - name: walrus-wal
    rules:
      - alert: WalrusPaused
        expr: 'walrus_status{status="paused"} == 1'
        for: 1m
        labels:
          severity: page
        annotations:
          summary: '{{ $labels.log }} has no space'
          runbook: 'docs/operations/runbook.md#the-disk-is-full'
      - alert: WalrusFailed
        expr: 'walrus_status{status="failed"} == 1'
        for: 0m
        labels:
          severity: page
        annotations:
          summary: 'A write or a sync of {{ $labels.log }} failed: close it and open it again'
          runbook: 'docs/operations/runbook.md#the-log-will-not-open'
      - alert: WalrusConsumerStopped
        expr: 'walrus_consumer_state{state="stopped"} == 1'
        for: 1m
        labels:
          severity: page
        annotations:
          summary: 'Consumer {{ $labels.consumer }} of {{ $labels.log }} has stopped'
          runbook: 'docs/operations/runbook.md#a-consumer-is-stuck-or-has-failed'
      - alert: WalrusConsumerRetrying
        expr: 'walrus_consumer_state{state="retrying"} == 1'
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: 'Consumer {{ $labels.consumer }} of {{ $labels.log }} fails at one entry again and again'
          runbook: 'docs/operations/runbook.md#a-consumer-is-stuck-or-has-failed'
      - alert: WalrusConsumerLagGrows
        expr: 'deriv(walrus_consumer_lag_entries[15m]) > 0 and walrus_consumer_lag_entries > 10000'
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: 'Consumer {{ $labels.consumer }} of {{ $labels.log }} falls behind'
          runbook: 'docs/operations/runbook.md#a-consumer-is-stuck-or-has-failed'
      - alert: WalrusSlowSync
        expr: 'histogram_quantile(0.99, sum by (le, log) (rate(walrus_sync_duration_seconds_bucket[5m]))) > 1'
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: 'One sync in a hundred of {{ $labels.log }} takes more than a second'
      - alert: WalrusFollowerBehind
        expr: 'walrus_follower_unconfirmed_entries > 0'
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: 'A follower of {{ $labels.log }} cannot show what a dead writer left'
          runbook: 'docs/operations/runbook.md#a-follower-is-behind'
      - alert: WalrusShipperFailed
        expr: 'walrus_shipper_state{state="failed"} == 1'
        for: 0m
        labels:
          severity: page
        annotations:
          summary: 'Nothing more of {{ $labels.log }} is copied to {{ $labels.archive }}: docs/guides/archive.md says what to do'
      - alert: WalrusArchiveBehind
        expr: 'walrus_shipper_lag_seconds > 300'
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: 'What {{ $labels.log }} has committed is not in {{ $labels.archive }} for minutes'
