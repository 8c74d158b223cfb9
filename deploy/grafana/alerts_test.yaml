# Tests when the alerts fire and when they do not. Run with: promtool test rules alerts_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: trouble
    interval: 1m
    input_series:
      - {series: 'up{job="millrace", instance="a"}', values: '1x5 0x60'}
      - {series: 'millrace_queue_group_lag{instance="b", queue="orders", group="workers"}', values: '0+100x60'}
      - {series: 'millrace_queue_group_oldest_seconds{instance="b", queue="orders", group="workers"}', values: '0+60x60'}
      - {series: 'millrace_queue_group_members{instance="b", queue="orders", group="workers"}', values: '2x60'}
      - {series: 'millrace_shared_backlog_oldest_seconds{instance="b", group="$share/w/jobs"}', values: '0+60x60'}
      - {series: 'millrace_shared_backlog_members{instance="b", group="$share/w/jobs"}', values: '2x60'}
      - {series: 'millrace_shared_backlog_oldest_seconds{instance="b", group="$share/w$dlq/jobs"}', values: '0+60x60'}
      - {series: 'millrace_shared_backlog_members{instance="b", group="$share/w$dlq/jobs"}', values: '1x60'}
      - {series: 'millrace_takeovers_total{instance="b"}', values: '0+120x60'}
      - {series: 'millrace_publishes_refused_total{instance="b"}', values: '0+120x60'}
      - {series: 'millrace_cluster_partitions_without_leader{instance="b"}', values: '0x30 4x30'}
      - {series: 'millrace_cluster_replicas_out_of_sync{instance="b", node="n3"}', values: '7x60'}
    alert_rule_test:
      - {eval_time: 4m, alertname: MillraceDown}
      - eval_time: 60m
        alertname: MillraceDown
        exp_alerts:
          - exp_labels: {severity: critical, job: millrace, instance: a}
            exp_annotations:
              summary: a is unreachable
              description: Prometheus cannot scrape the node. Unless it is part of a cluster, its clients have no broker. Check its log for the cause.
      - eval_time: 60m
        alertname: MillraceQueueBehind
        exp_alerts:
          - exp_labels: {severity: warning, queue: orders, group: workers}
            exp_annotations:
              summary: Group workers of queue orders is falling behind
              description: Messages arrive faster than they are consumed. The oldest has been queued for 1h 0m 0s. Add consumers or increase their prefetch.
      - eval_time: 60m
        alertname: MillraceBacklogBehind
        exp_alerts:
          - exp_labels: {severity: warning, group: $share/w/jobs}
            exp_annotations:
              summary: The shared subscription $share/w/jobs has an old message
              description: The oldest has waited for 1h 0m 0s. Add members, or look for one that hangs.
      - eval_time: 60m
        alertname: MillraceClientsFightForAName
        exp_alerts:
          - exp_labels: {severity: warning, instance: b}
            exp_annotations:
              summary: Frequent session takeovers on b
              description: Clients that use the same client ID keep disconnecting each other. Give each device a unique client ID.
      - eval_time: 60m
        alertname: MillraceMessagesRefused
        exp_alerts:
          - exp_labels: {severity: warning, instance: b}
            exp_annotations:
              summary: b is rejecting messages
              description: "2 messages per second are rejected, for example because a queue is full or a client is not authorized. See Recent errors on the node's dashboard."
      - eval_time: 30m
        alertname: MillracePartitionsWithoutLeader
      - eval_time: 60m
        alertname: MillracePartitionsWithoutLeader
        exp_alerts:
          - exp_labels: {severity: critical, instance: b}
            exp_annotations:
              summary: 4 partitions have no leader
              description: "Publishes to these partitions are rejected because too many of their replicas are down. For details, run: millrace cluster status"
      - eval_time: 60m
        alertname: MillraceReplicasBehind
        exp_alerts:
          - exp_labels: {severity: warning, node: n3}
            exp_annotations:
              summary: Replicas on node n3 are out of sync
              description: "7 replicas are lagging. Until they catch up, the failure of another node can make their queues unavailable."
  - name: alarms
    interval: 1m
    input_series:
      - {series: 'millrace_alarms{instance="b", code="disk_full", severity="critical"}', values: '1x5 stale'}
      - {series: 'millrace_alarms{instance="b", code="no_members", severity="warning", subject="jobs"}', values: '1x5 stale'}
      - {series: 'millrace_alarms{instance="b", code="connector_waits", severity="warning", subject="pager"}', values: '1x30'}
    alert_rule_test:
      - eval_time: 4m
        alertname: MillraceAlarm
        exp_alerts:
          - exp_labels: {severity: critical, instance: b, code: disk_full}
            exp_annotations:
              summary: Alarm disk_full on b
              description: "For details, run: millrace timeline. The troubleshooting guide explains each alarm."
      - eval_time: 12m
        alertname: MillraceAlarm
        exp_alerts:
          - exp_labels: {severity: warning, instance: b, code: connector_waits, subject: pager}
            exp_annotations:
              summary: "Alarm connector_waits on b: pager"
              description: "For details, run: millrace timeline. The troubleshooting guide explains each alarm."
  - name: limits and losses
    interval: 1m
    input_series:
      - {series: 'millrace_alarms{job="millrace", instance="a", code="queue_full", severity="critical", subject="jobs"}', values: '1x30'}
      - {series: 'millrace_alarms{job="millrace", instance="a", code="messages_lost", severity="critical", subject="jobs"}', values: '1x30'}
      - {series: 'millrace_alarms{job="millrace", instance="b", code="messages_lost", severity="critical", subject="jobs"}', values: '1x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: MillraceAlarm
        exp_alerts:
          - exp_labels: {severity: critical, job: millrace, instance: a, code: queue_full, subject: jobs}
            exp_annotations:
              summary: "Alarm queue_full on a: jobs"
              description: "For details, run: millrace timeline. The troubleshooting guide explains each alarm."
      - eval_time: 0m
        alertname: MillraceMessagesLost
        exp_alerts:
          - exp_labels: {severity: critical, job: millrace, subject: jobs}
            exp_annotations:
              summary: Acknowledged messages of jobs were dropped
              description: "For the cause, run: millrace status. The alert lasts for a day, or until you run: millrace alarm dismiss"
  - name: latency objective
    interval: 1m
    input_series:
      - {series: 'millrace_ack_duration_seconds_count{job="millrace"}', values: '0+100x140'}
      - {series: 'millrace_ack_duration_seconds_bucket{job="millrace", le="0.1"}', values: '0+50x70 3600+100x69'}
    alert_rule_test:
      - eval_time: 65m
        alertname: MillraceAckLatencyBudgetBurn
        exp_alerts:
          - exp_labels: {severity: warning, job: millrace}
            exp_annotations:
              summary: Acknowledgements are slow
              description: "50% of the last hour's messages took more than 100 ms. Compare the disk sync latency and the event loop lag of the nodes."
      - eval_time: 80m
        alertname: MillraceAckLatencyBudgetBurn
