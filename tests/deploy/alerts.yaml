# For `promtool test rules`: in the first test, each alert is silent at minute 20, and fires at minute 50.
rule_files: [../../node/deploy/chart/monitoring/alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="other",instance="x"}', values: 0x60}
      - {series: 'up{job="b",instance="a"}', values: 1x20 0x40}
      - {series: 'bruit_build_info{job="b",instance="a"}', values: 1x20}
      - {series: 'bruit_condition_fails{job="b",instance="a",condition="accounted"}', values: 0x20 1x40}
      - {series: 'bruit_condition_fails{job="b",instance="a",condition="zones"}', values: 0x20 1x40}
      - {series: 'bruit_condition_fails{job="b",instance="a",condition="consumers"}', values: 1x60}
      - {series: 'bruit_healthy{job="b",instance="a"}', values: 1x20 0x40}
      - {series: 'bruit_mesh_permanent_members{job="b",instance="a",state="down"}', values: 0x20 1x40}
      - {series: 'bruit_mesh_permanent_holders{job="b",instance="a"}', values: 3x60}
      - {series: 'bruit_copies_at_risk{job="b",instance="a"}', values: 0x15 9x45}
      - {series: 'bruit_journal_damaged_records{job="b",instance="a"}', values: 0x20 1x40}
      - {series: 'bruit_trouble{job="b",instance="a",topic="t",channel="c",trouble="behind"}', values: _x18 1x42}
      - {series: 'bruit_topic_channel_full{job="b",instance="a",topic="t",channel="c"}', values: 0x20 1x40}
      - {series: 'bruit_quota_refusing{job="b",instance="a",quota="t.*"}', values: 0x20 1x40}
      - {series: 'nsq_topic_channel_depth{job="b",instance="a",topic="t",channel="c.dead"}', values: 0x20 1x40}
      - {series: 'bruit_topic_channel_dead_letters{job="b",instance="a",topic="failed",channel="sqs"}', values: _x21 1x39}
      - {series: 'nsq_topic_channel_depth{job="b",instance="a",topic="t",channel="c"}', values: 5x60}
      - {series: 'bruit_metrics_omitted_series{job="b",instance="a"}', values: 0x20 1x40}
    alert_rule_test:
      - {alertname: BruitUnreachable, eval_time: 20m}
      - alertname: BruitUnreachable
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, job: b, instance: a}
            exp_annotations: {summary: "a does not answer."}
      - {alertname: BruitMessagesOutOfReach, eval_time: 20m}
      - alertname: BruitMessagesOutOfReach
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, job: b, condition: accounted}
            exp_annotations: {summary: "Messages are lost or cannot be delivered: the condition accounted fails. See `bruit doctor`."}
      - {alertname: BruitConditionFails, eval_time: 20m}
      - alertname: BruitConditionFails
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: b, condition: zones}
            exp_annotations: {summary: "The condition zones fails. See `bruit doctor`."}
      - {alertname: BruitRefusesPublishes, eval_time: 20m}
      - alertname: BruitRefusesPublishes
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, job: b, instance: a}
            exp_annotations: {summary: "a refuses publishes. `bruit health` says why."}
      - {alertname: BruitNodeDown, eval_time: 20m}
      - alertname: BruitNodeDown
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: b}
            exp_annotations: {summary: "A permanent node is down. `bruit members` names it."}
      - {alertname: BruitMessagesAtRisk, eval_time: 20m}
      - alertname: BruitMessagesAtRisk
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: b, instance: a}
            exp_annotations: {summary: "Messages on a have too few copies."}
      - {alertname: BruitJournalDamaged, eval_time: 20m}
      - alertname: BruitJournalDamaged
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: b, instance: a}
            exp_annotations: {summary: "a has found damaged records. Check its disk."}
      - {alertname: BruitQueueInTrouble, eval_time: 20m}
      - alertname: BruitQueueInTrouble
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: b, topic: t, channel: c, trouble: behind}
            exp_annotations: {summary: "t/c is behind. See `bruit doctor`."}
      - {alertname: BruitChannelFull, eval_time: 20m}
      - alertname: BruitChannelFull
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, job: b, topic: t, channel: c}
            exp_annotations: {summary: "t/c is full, so publishes are refused."}
      - {alertname: BruitQuotaFull, eval_time: 20m}
      - alertname: BruitQuotaFull
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, job: b, quota: "t.*"}
            exp_annotations: {summary: "The quota t.* is full, so publishes are refused. See `bruit usage`."}
      - {alertname: BruitDeadLetters, eval_time: 20m}
      - alertname: BruitDeadLetters
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: b, topic: t, channel: c.dead}
            exp_annotations: {summary: "t/c.dead has dead letters. See `bruit dead`."}
          - exp_labels: {severity: warning, job: b, topic: failed, channel: sqs}
            exp_annotations: {summary: "failed/sqs has dead letters. See `bruit dead`."}
      - {alertname: BruitMetricsOmitted, eval_time: 20m}
      - alertname: BruitMetricsOmitted
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: b, instance: a}
            exp_annotations: {summary: "a leaves out queues. Raise --max-metrics-series."}
  # Pods are evicted and get no successors: first one, later all.
  - interval: 1m
    input_series:
      - {series: 'up{job="other",instance="x"}', values: 1x20 stale}
      - {series: 'up{job="b",instance="a"}', values: 1x60 stale}
      - {series: 'bruit_build_info{job="b",instance="a"}', values: 1x60 stale}
      - {series: 'bruit_mesh_permanent_holders{job="b",instance="a"}', values: 3x15 2x44 stale}
    alert_rule_test:
      - {alertname: BruitFewerNodes, eval_time: 20m}
      - alertname: BruitFewerNodes
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: b}
            exp_annotations: {summary: "Fewer permanent nodes hold copies than within the last hour. See `bruit members`."}
      - {alertname: BruitAbsent, eval_time: 50m}
      - alertname: BruitAbsent
        eval_time: 2h
        exp_alerts:
          - exp_labels: {severity: critical, job: b}
            exp_annotations: {summary: "No node of b answers."}
  # An autoscaled host and a permanent one vanish, and discovery still lists both.
  - interval: 1m
    input_series:
      - {series: 'up{job="b",instance="scaled"}', values: 1x2 0x10}
      - {series: 'bruit_build_info{job="b",instance="scaled"}', values: 1x2 stale}
      - {series: 'bruit_mesh_temporary{job="b",instance="scaled"}', values: 1x2 stale}
      - {series: 'up{job="b",instance="a"}', values: 1x2 0x10}
      - {series: 'bruit_build_info{job="b",instance="a"}', values: 1x2 stale}
      - {series: 'bruit_mesh_temporary{job="b",instance="a"}', values: 0x2 stale}
    alert_rule_test:
      - alertname: BruitUnreachable
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: b, instance: a}
            exp_annotations: {summary: "a does not answer."}
  # A node stays unreachable for more than a day.
  - interval: 1m
    input_series:
      - {series: 'up{job="b",instance="a"}', values: 1x2 0x1500}
      - {series: 'bruit_build_info{job="b",instance="a"}', values: 1x2 stale}
    alert_rule_test:
      - alertname: BruitUnreachable
        eval_time: 25h
        exp_alerts:
          - exp_labels: {severity: critical, job: b, instance: a}
            exp_annotations: {summary: "a does not answer."}
  # Two nodes know of the same silent sidecars. Another sidecar is behind only briefly.
  - interval: 1m
    input_series:
      - {series: 'bruit_buffers{job="b",instance="a",state="ok"}', values: 7x20}
      - {series: 'bruit_buffers{job="b",instance="a",state="behind"}', values: 0x12 1x3 0x3}
      - {series: 'bruit_buffers{job="b",instance="a",state="silent"}', values: 2x20}
      - {series: 'bruit_buffers{job="b",instance="c",state="silent"}', values: 2x20}
      - {series: 'bruit_condition_fails{job="b",instance="a",condition="buffers"}', values: 1x20}
    alert_rule_test:
      - {alertname: BruitConditionFails, eval_time: 15m}
      - alertname: BruitBufferInTrouble
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: b, state: silent}
            exp_annotations: {summary: "Buffering sidecars in the state silent: 2. `bruit doctor` names them."}
  # Two targets never answer. One starts slowly, one has answered before, and one is another program in the namespace bruit.
  - interval: 1m
    input_series:
      - {series: 'up{job="shop/queue",container="bruit",instance="a"}', values: 0x20}
      - {series: 'up{job="bruit",instance="b"}', values: 0x20}
      - {series: 'up{job="bruit",instance="slow"}', values: _x10 0x8 1}
      - {series: 'up{job="bruit",instance="known"}', values: 1 0x20}
      - {series: 'bruit_build_info{job="bruit",instance="known"}', values: 1 stale}
      - {series: 'up{job="bruit/other",container="other",instance="x"}', values: 0x20}
    alert_rule_test:
      - alertname: BruitNotScraped
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: shop/queue, container: bruit, instance: a}
            exp_annotations: {summary: "Prometheus cannot scrape a, so its alerts cannot fire. Check its token, --trust and mTLS."}
          - exp_labels: {severity: warning, job: bruit, instance: b}
            exp_annotations: {summary: "Prometheus cannot scrape b, so its alerts cannot fire. Check its token, --trust and mTLS."}
  # The authorisation server fails once at minute 4, and for good from minute 11. Then one node loses the issuer too.
  - interval: 1m
    input_series:
      - {series: 'bruit_auth_source_up{job="b",instance="a",source="server"}', values: 1x3 0 1x5 0x10}
      - {series: 'bruit_auth_source_up{job="b",instance="a",source="issuer"}', values: 1x12 0x10}
      - {series: 'bruit_auth_source_up{job="b",instance="c",source="issuer"}', values: 1x20}
      - {series: 'bruit_auth_decisions_total{job="b",instance="a",outcome="undecided"}', values: 0x3 1x6 9+9x10}
      - {series: 'bruit_auth_decisions_total{job="b",instance="a",outcome="unknown"}', values: 0+9x20}
    alert_rule_test:
      - {alertname: BruitAuthSourceDown, eval_time: 4m}
      - {alertname: BruitTokensUndecided, eval_time: 6m}
      - {alertname: BruitTokensUndecided, eval_time: 8m}
      - alertname: BruitAuthSourceDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: b, source: server}
            exp_annotations: {summary: "Nodes cannot use the server by which they check tokens. See `bruit doctor`."}
          - exp_labels: {severity: warning, job: b, source: issuer}
            exp_annotations: {summary: "Nodes cannot use the issuer by which they check tokens. See `bruit doctor`."}
      - alertname: BruitTokensUndecided
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: b}
            exp_annotations: {summary: "Clients are refused because their tokens cannot be checked. See `bruit doctor`."}
  # One client keeps showing a wrong secret to an authorisation server that works.
  - interval: 1m
    input_series:
      - {series: 'bruit_auth_source_up{job="b",instance="a",source="server"}', values: 1x20}
      - {series: 'bruit_auth_decisions_total{job="b",instance="a",outcome="undecided"}', values: 0+6x20}
    alert_rule_test:
      - {alertname: BruitTokensUndecided, eval_time: 20m}
  # Two sidecars have a forbidden push until minute 10. One of them starts slowly, and later finds no node.
  - interval: 1m
    input_series:
      - {series: 'bruit_sidecar_push_refused{job="s",namespace="n",instance="a",topic="t",channel="c"}', values: 1x10 0x10}
      - {series: 'bruit_sidecar_push_refused{job="s",namespace="n",instance="b",topic="t",channel="c"}', values: 1x10 0x10}
      - {series: 'bruit_sidecar_push_refused{job="s",namespace="n",instance="a",topic="own",channel="c"}', values: 0x20}
      - {series: 'bruit_sidecar_ready{job="s",namespace="n",instance="a"}', values: 0x3 1x6 0x10}
      - {series: 'bruit_sidecar_ready{job="s",namespace="n",instance="b"}', values: 1x20}
    alert_rule_test:
      - alertname: BruitPushRefused
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, job: s, namespace: n, topic: t, channel: c}
            exp_annotations: {summary: "The mesh refuses the push of t/c. The sidecar's log says why."}
      - {alertname: BruitPushRefused, eval_time: 20m}
      - {alertname: BruitSidecarNotReady, eval_time: 3m}
      - alertname: BruitSidecarNotReady
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: s, namespace: n}
            exp_annotations: {summary: "Sidecars of s that refuse publishes: 1. `bruit health` beside one says why."}
