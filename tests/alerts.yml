# For `promtool test rules`: each alert of dashboards/alerts.yml fires for its fault, and
# none for a cluster that is well and whose callers contend for keys.
rule_files:
  - ../dashboards/alerts.yml

evaluation_interval: 30s

tests:
  - name: a cluster that is well
    interval: 30s
    input_series:
      - series: 'ringlock_lost_total{job="shop",reason="expired"}'
        values: 3x200
      - series: 'ringlock_lost_total{job="shop",reason="max_hold"}'
        values: 0+1x200
      - series: 'ringlock_gone_total{job="shop"}'
        values: 0x200
      - series: 'ringlock_acquires_total{job="shop",outcome="no_quorum"}'
        values: 7x200
      - series: 'ringlock_acquires_total{job="shop",outcome="timed_out"}'
        values: 0+100x200
      # One router has not read the node's state again yet.
      - series: 'ringlock_node_state{job="shop",node="a",state="serving",instance="1"}'
        values: 1x200
      - series: 'ringlock_node_state{job="shop",node="a",state="serving",instance="2"}'
        values: 0x200
      - series: 'ringlock_node_state{job="shop",node="a",state="silent",instance="2"}'
        values: 1x200
      # A node that was removed as planned after 20 minutes.
      - series: 'ringlock_node_state{job="shop",node="c",state="serving"}'
        values: 1x40 0x160
      - series: 'ringlock_node_state{job="shop",node="c",state="silent"}'
        values: 0x200
      # A change of membership that takes ten minutes.
      - series: 'ringlock_view_joint{job="shop"}'
        values: 0x100 1x20 0x80
      - series: 'ringlock_queue{job="shop",node="a"}'
        values: 900x200
      - series: 'ringlock_node_failed_over{job="shop",node="a"}'
        values: 0x200
    alert_rule_test:
      - { eval_time: 1h, alertname: RinglockLeaseLost }
      - { eval_time: 1h, alertname: RinglockEntriesGone }
      - { eval_time: 1h, alertname: RinglockNoQuorum }
      - { eval_time: 1h, alertname: RinglockNodeOut }
      - { eval_time: 1h, alertname: RinglockNodeFailedOver }
      - { eval_time: 1h, alertname: RinglockChangeHangs }
      - { eval_time: 1h, alertname: RinglockNodeOverloaded }

  - name: every fault at once
    interval: 30s
    input_series:
      - series: 'ringlock_lost_total{job="shop",reason="expired"}'
        values: 0x140 1x20
      - series: 'ringlock_gone_total{job="shop"}'
        values: 0x140 2x20
      - series: 'ringlock_node_failed_over{job="shop",node="a"}'
        values: 0x102 1x58
      - series: 'ringlock_acquires_total{job="shop",outcome="no_quorum"}'
        values: 0+5x160
      - series: 'ringlock_node_state{job="shop",node="a",state="serving"}'
        values: 1x100 0x60
      - series: 'ringlock_node_state{job="shop",node="a",state="silent"}'
        values: 0x100 1x60
      - series: 'ringlock_view_joint{job="shop"}'
        values: 1x160
      - series: 'ringlock_queue{job="shop",node="a"}'
        values: 5000x160
    alert_rule_test:
      - eval_time: 72m
        alertname: RinglockLeaseLost
        exp_alerts:
          - exp_labels: { job: shop, reason: expired, severity: warning }
            exp_annotations:
              summary: "shop: work continued without its lock (expired)"
      - eval_time: 72m
        alertname: RinglockEntriesGone
        exp_alerts:
          - exp_labels: { job: shop, severity: warning }
            exp_annotations:
              summary: "shop: locks vanish from the servers while they are held"
      - eval_time: 72m
        alertname: RinglockNoQuorum
        exp_alerts:
          - exp_labels: { job: shop, severity: critical }
            exp_annotations:
              summary: "shop: keys cannot be locked because too few nodes answer"
      - eval_time: 72m
        alertname: RinglockNodeOut
        exp_alerts:
          - exp_labels: { job: shop, node: a, severity: critical }
            exp_annotations:
              summary: "shop: node a grants no locks"
      - eval_time: 72m
        alertname: RinglockNodeFailedOver
        exp_alerts:
          - exp_labels: { job: shop, node: a, severity: warning }
            exp_annotations:
              summary: "shop: the keys of node a have moved to other nodes"
      - eval_time: 72m
        alertname: RinglockChangeHangs
        exp_alerts:
          - exp_labels: { job: shop, severity: warning }
            exp_annotations:
              summary: "shop: a membership change is stuck"
      - eval_time: 72m
        alertname: RinglockNodeOverloaded
        exp_alerts:
          - exp_labels: { job: shop, node: a, severity: warning }
            exp_annotations:
              summary: "shop: node a cannot keep up with its callers"

  - name: hung holders beside a leader and the owner of a partition
    interval: 30s
    input_series:
      - series: 'ringlock_oldest_lease_seconds{job="shop",instance="1",kind="reader"}'
        values: 0+30x200
      - series: 'ringlock_oldest_lease_seconds{job="shop",instance="2",kind="election"}'
        values: 0+30x200
      - series: 'ringlock_oldest_lease_seconds{job="shop",instance="3",kind="lock",class="partition"}'
        values: 0+30x200
      - series: 'ringlock_oldest_lease_seconds{job="shop",instance="3",kind="lock",class="export"}'
        values: 0+30x200
    alert_rule_test:
      - eval_time: 59m
        alertname: RinglockLeaseHeldLong
      - eval_time: 62m
        alertname: RinglockLeaseHeldLong
        exp_alerts:
          - exp_labels: { job: shop, instance: "1", kind: reader, severity: warning }
            exp_annotations:
              summary: "shop: 1 has held a reader lease for over an hour"
          - exp_labels: { job: shop, instance: "3", kind: lock, class: export, severity: warning }
            exp_annotations:
              summary: "shop: 3 has held a lock lease for over an hour"
