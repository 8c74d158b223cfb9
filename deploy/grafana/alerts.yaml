# Prometheus alert rules for the metrics in docs/reference/metrics.md. They assume that the scrape job is named
# millrace; change the job label below if yours has another name.
groups:
  - name: millrace
    rules:
      - alert: MillraceDown
        expr: up{job="millrace"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is unreachable"
          description: Prometheus cannot scrape the node. Unless it is part of a cluster, its clients have no broker. Check its log for the cause.

      # Each built-in alarm of a node, with its own severity. A warning must last for 10 minutes.
      - alert: MillraceAlarm
        expr: >-
          millrace_alarms{severity="critical", code!="messages_lost"}
          or (millrace_alarms{severity="warning"} and count_over_time(millrace_alarms[10m:1m]) >= 10)
        for: 1m
        annotations:
          summary: "Alarm {{ $labels.code }} on {{ $labels.instance }}{{ with $labels.subject }}: {{ . }}{{ end }}"
          description: "For details, run: millrace timeline. The troubleshooting guide explains each alarm."

      # Every node raises this alarm, so the rule merges them. MillraceAlarm reports a limit that is near.
      - alert: MillraceMessagesLost
        expr: max by (job, subject) (millrace_alarms{code="messages_lost"})
        labels: {severity: critical}
        annotations:
          summary: "Acknowledged messages of {{ $labels.subject }} were dropped"
          description: "For the cause, run: millrace status. The alert lasts for a day, or until you run: millrace alarm dismiss"

      - alert: MillraceDiskFillsUp
        expr: predict_linear(millrace_disk_free_bytes[1h], 6 * 3600) < millrace_disk_min_free_bytes and millrace_log_full == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within six hours"
          description: "To find what is growing, run: millrace disk"

      - alert: MillraceMemoryShort
        expr: sum by (instance) (rate(millrace_memory_reclaimed_total[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is under memory pressure"
          description: The clients that use the most memory lose messages or are disconnected. The node's log lists them. Consider raising node.memory_limit.

      - alert: MillraceQueueBehind
        expr: >-
          max by (queue, group) (millrace_queue_group_oldest_seconds) > 600
          and max by (queue, group) (deriv(millrace_queue_group_lag[15m])) > 0
          and max by (queue, group) (millrace_queue_group_members) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} of queue {{ $labels.queue }} is falling behind"
          description: Messages arrive faster than they are consumed. The oldest has been queued for {{ $value | humanizeDuration }}. Add consumers or increase their prefetch.

      - alert: MillraceBacklogBehind
        expr: >-
          max by (group) (millrace_shared_backlog_oldest_seconds{group!~"[$]share/[^/]*[$]dlq/.*"}) > 600
          and max by (group) (millrace_shared_backlog_members) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The shared subscription {{ $labels.group }} has an old message"
          description: The oldest has waited for {{ $value | humanizeDuration }}. Add members, or look for one that hangs.

      - alert: MillraceSubscribersLoseMessages
        expr: sum by (instance, reason) (rate(millrace_messages_dropped_total{reason=~"slow_consumer|queue_full"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is dropping messages: {{ $labels.reason }}"
          description: "{{ $value | humanize }} messages per second are dropped because subscribers are too slow. The alarms on the node's dashboard list the affected clients."

      - alert: MillraceClientsRefused
        expr: sum by (instance, reason) (rate(millrace_connects_refused_total[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is refusing connections: {{ $labels.reason }}"
          description: "{{ $value | humanize }} connection attempts per second are refused. The node's dashboard lists the clients and their addresses."

      - alert: MillraceClientsFightForAName
        expr: sum by (instance) (rate(millrace_takeovers_total[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Frequent session takeovers on {{ $labels.instance }}"
          description: Clients that use the same client ID keep disconnecting each other. Give each device a unique client ID.

      - alert: MillraceMessagesRefused
        expr: sum by (instance) (rate(millrace_publishes_refused_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is rejecting messages"
          description: "{{ $value | humanize }} messages per second are rejected, for example because a queue is full or a client is not authorized. See Recent errors on the node's dashboard."

      - alert: MillracePartitionsWithoutLeader
        expr: max by (instance) (millrace_cluster_partitions_without_leader) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions have no leader"
          description: "Publishes to these partitions are rejected because too many of their replicas are down. For details, run: millrace cluster status"

      - alert: MillraceReplicasBehind
        expr: max by (node) (millrace_cluster_replicas_out_of_sync) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Replicas on node {{ $labels.node }} are out of sync"
          description: "{{ $value }} replicas are lagging. Until they catch up, the failure of another node can make their queues unavailable."

      # An example for a service level objective (SLO): 99% of the messages are acknowledged within
      # 100 ms. It fires while the error budget of 30 days would last less than about two days.
      # To change the limit, set "le" to another bucket of the histogram.
      - alert: MillraceAckLatencyBudgetBurn
        expr: |
          1 - sum by (job) (rate(millrace_ack_duration_seconds_bucket{le="0.1"}[1h])) / sum by (job) (rate(millrace_ack_duration_seconds_count[1h])) > 14.4 * 0.01
          and
          1 - sum by (job) (rate(millrace_ack_duration_seconds_bucket{le="0.1"}[5m])) / sum by (job) (rate(millrace_ack_duration_seconds_count[5m])) > 14.4 * 0.01
        labels: {severity: warning}
        annotations:
          summary: Acknowledgements are slow
          description: "{{ $value | humanizePercentage }} of the last hour's messages took more than 100 ms. Compare the disk sync latency and the event loop lag of the nodes."
