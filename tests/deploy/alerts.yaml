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
      - {series: 'bruit_mesh_members{job="b",instance="a",state="down"}', values: 0x20 1x40}
      - {series: 'bruit_mesh_members{job="b",instance="a",state="alive"}', values: 3x60}
      - {series: 'bruit_copies_at_risk{job="b",instance="a"}', values: 0x15 9x45}
      - {series: 'bruit_journal_damaged_records{job="b",instance="a"}', values: 0x20 1x40}
      - {series: 'bruit_trouble{job="b",instance="a",topic="t",channel="c",trouble="behind"}', values: _x18 1x42}
      - {series: 'bruit_topic_channel_full{job="b",instance="a",topic="t",channel="c"}', values: 0x20 1x40}
      - {series: 'bruit_quota_refusing{job="b",instance="a",quota="t.*"}', values: 0x20 1x40}
      - {series: 'nsq_topic_channel_depth{job="b",instance="a",topic="t",channel="c.dead"}', values: 0x20 1x40}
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
            exp_annotations: {summary: "A node is down. `bruit members` names it."}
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
      - {series: 'bruit_mesh_members{job="b",instance="a",state="alive"}', values: 3x15 2x44 stale}
    alert_rule_test:
      - {alertname: BruitFewerNodes, eval_time: 20m}
      - alertname: BruitFewerNodes
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: b}
            exp_annotations: {summary: "Fewer nodes are alive than within the last hour. See `bruit members`."}
      - {alertname: BruitAbsent, eval_time: 50m}
      - alertname: BruitAbsent
        eval_time: 2h
        exp_alerts:
          - exp_labels: {severity: critical, job: b}
            exp_annotations: {summary: "No node of b answers."}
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
