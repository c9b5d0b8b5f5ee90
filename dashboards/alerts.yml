# Prometheus alerting rules; load them with `rule_files`. The Operations page of
# ringlock's guide explains each alert and how to respond.
groups:
  - name: ringlock
    rules:
      - alert: RinglockLeaseLost
        expr: sum by (job, reason) (increase(ringlock_lost_total{reason!="max_hold"}[5m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: work continued without its lock ({{ $labels.reason }})"

      - alert: RinglockEntriesGone
        expr: sum by (job) (increase(ringlock_gone_total[5m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: locks vanish from the servers while they are held"

      - alert: RinglockNoQuorum
        expr: sum by (job) (rate(ringlock_acquires_total{outcome="no_quorum"}[5m])) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: keys cannot be locked because too few nodes answer"

      - alert: RinglockNodeOut
        # A node that has left the cluster reports no state.
        expr: |
          max by (job, node) (ringlock_node_state{state!="serving"}) == 1
          unless max by (job, node) (ringlock_node_state{state="serving"}) == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: node {{ $labels.node }} grants no locks"

      - alert: RinglockNodeFailedOver
        expr: max by (job, node) (ringlock_node_failed_over) == 1
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: the keys of node {{ $labels.node }} have moved to other nodes"

      - alert: RinglockChangeHangs
        expr: max by (job) (ringlock_view_joint) == 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: a membership change is stuck"

      - alert: RinglockNodeOverloaded
        expr: max by (job, node) (ringlock_queue) > 1000
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: node {{ $labels.node }} cannot keep up with its callers"

      # A leader holds its lease for as long as it runs, and so does the owner of a partition. If your other
      # long-lived leases have a class of their own, add it: class!~"partition|shard".
      - alert: RinglockLeaseHeldLong
        expr: max by (job, instance, kind, class) (ringlock_oldest_lease_seconds{kind!="election",class!~"partition"}) > 3600
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} has held a {{ $labels.kind }} lease for over an hour"
