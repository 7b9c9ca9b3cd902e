groups:
  - name: bruit
    rules:
      - alert: BruitUnreachable
        # The alert's own series keeps it firing once the node's are more than a day old.
        # An autoscaled host may go before discovery drops it. The other nodes report what that does to its messages.
        expr: >-
          up == 0 and on (job, instance) (max_over_time(bruit_build_info[1d]) or ALERTS{alertname="BruitUnreachable"})
          unless on (job, instance) last_over_time(bruit_mesh_temporary[1d]) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer."
      - alert: BruitAbsent
        # A pod that is gone is no target, so its `up` disappears and never becomes 0.
        expr: max by (job) (max_over_time(bruit_build_info[1d])) unless on (job) (up == 1)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} answers."
      - alert: BruitNotScraped
        # A target that has never answered is known only by its labels. The chart's containers are named bruit.
        expr: >-
          (up{container="bruit"} or up{job=~"bruit[^/]*"}) == 0
          unless on (job, instance) ALERTS{alertname="BruitUnreachable"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}, so its alerts cannot fire. Check its token, --trust and mTLS."
      - alert: BruitFewerNodes
        # A node that was evicted or stopped has left, and is not down.
        expr: >-
          max by (job) (bruit_mesh_permanent_holders)
          < max by (job) (max_over_time(bruit_mesh_permanent_holders[1h]))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Fewer permanent nodes hold copies than within the last hour. See `bruit members`."
      - alert: BruitMessagesOutOfReach
        # The nodes have waited for --warn-after already.
        expr: max by (job, condition) (bruit_condition_fails{condition=~"accounted|served|disks"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Messages are lost or cannot be delivered: the condition {{ $labels.condition }} fails. See `bruit doctor`."
      - alert: BruitConditionFails
        # All other conditions, also those of later releases, except where a rule below says more.
        expr: max by (job, condition) (bruit_condition_fails{condition!~"accounted|served|disks|consumers|dead_letters|buffers"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The condition {{ $labels.condition }} fails. See `bruit doctor`."
      - alert: BruitRefusesPublishes
        expr: bruit_healthy == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses publishes. `bruit health` says why."
      - alert: BruitNodeDown
        expr: max by (job) (bruit_mesh_permanent_members{state="down"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A permanent node is down. `bruit members` names it."
      - alert: BruitMessagesAtRisk
        expr: bruit_copies_at_risk > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Messages on {{ $labels.instance }} have too few copies."
      - alert: BruitJournalDamaged
        expr: bruit_journal_damaged_records > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found damaged records. Check its disk."
      - alert: BruitQueueInTrouble
        expr: max by (job, topic, channel, trouble) (bruit_trouble) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.topic }}/{{ $labels.channel }} is {{ $labels.trouble }}. See `bruit doctor`."
      - alert: BruitChannelFull
        expr: max by (job, topic, channel) (bruit_topic_channel_full) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.topic }}/{{ $labels.channel }} is full, so publishes are refused."
      - alert: BruitQuotaFull
        expr: max by (job, quota) (bruit_quota_refusing) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The quota {{ $labels.quota }} is full, so publishes are refused. See `bruit usage`."
      - alert: BruitDeadLetters
        # The second series stands in at nodes of 0.7.0, and where the first has no room.
        expr: sum by (job, topic, channel) (bruit_topic_channel_dead_letters or nsq_topic_channel_depth{channel=~".*[.]dead"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.topic }}/{{ $labels.channel }} has dead letters. See `bruit dead`."
      - alert: BruitBufferInTrouble
        expr: max by (job, state) (bruit_buffers{state!="ok"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Buffering sidecars in the state {{ $labels.state }}: {{ $value }}. `bruit doctor` names them."
      - alert: BruitAuthSourceDown
        # Clients may notice nothing yet: nodes keep an issuer's keys, and a server's answers for their TTL.
        expr: min by (job, source) (bruit_auth_source_up) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Nodes cannot use the {{ $labels.source }} by which they check tokens. See `bruit doctor`."
      - alert: BruitTokensUndecided
        # It waits longer than it looks back, so one failure pages nobody.
        # A working server's 403 for a wrong secret counts as undecided too.
        expr: >-
          sum by (job) (increase(bruit_auth_decisions_total{outcome="undecided"}[3m])) > 0
          and min by (job) (min_over_time(bruit_auth_source_up[3m])) == 0
        for: 4m
        labels: {severity: critical}
        annotations:
          summary: "Clients are refused because their tokens cannot be checked. See `bruit doctor`."
      - alert: BruitSidecarNotReady
        expr: count by (job, namespace) (bruit_sidecar_ready == 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Sidecars of {{ $labels.job }} that refuse publishes: {{ $value }}. `bruit health` beside one says why."
      - alert: BruitPushRefused
        expr: max by (job, namespace, topic, channel) (bruit_sidecar_push_refused) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The mesh refuses the push of {{ $labels.topic }}/{{ $labels.channel }}. The sidecar's log says why."
      - alert: BruitMetricsOmitted
        expr: bruit_metrics_omitted_series > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} leaves out queues. Raise --max-metrics-series."
