# Tests when the alerts fire and when they do not. Run with: promtool test rules alerts_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: trouble
    interval: 1m
    input_series:
      - {series: 'up{job="millrace", instance="a"}', values: '1x5 0x60'}
      - {series: 'millrace_log_full{instance="b"}', values: '1x60'}
      - {series: 'millrace_queue_group_lag{instance="b", queue="orders", group="billing"}', values: '12x60'}
      - {series: 'millrace_queue_group_members{instance="b", queue="orders", group="billing"}', values: '0x60'}
      - {series: 'millrace_queue_group_lag{instance="b", queue="orders", group="workers"}', values: '0+100x60'}
      - {series: 'millrace_queue_group_oldest_seconds{instance="b", queue="orders", group="workers"}', values: '0+60x60'}
      - {series: 'millrace_queue_group_members{instance="b", queue="orders", group="workers"}', values: '2x60'}
      - {series: 'millrace_queue_group_dead_letters_total{instance="b", queue="orders", group="workers"}', values: '0x50 3x10'}
      - {series: 'millrace_takeovers_total{instance="b"}', values: '0+120x60'}
      - {series: 'millrace_publishes_refused_total{instance="b"}', values: '0+120x60'}
      - {series: 'millrace_listener_certificate_seconds_left{instance="b", listener="mqtts"}', values: '1816200-60x60'}
      - {series: 'millrace_cluster_partitions_without_leader{instance="b"}', values: '0x30 4x30'}
      - {series: 'millrace_cluster_replicas_out_of_sync{instance="b", node="3"}', values: '7x60'}
    alert_rule_test:
      - {eval_time: 4m, alertname: MillraceDown}
      - eval_time: 60m
        alertname: MillraceDown
        exp_alerts:
          - exp_labels: {severity: critical, job: millrace, instance: a}
            exp_annotations:
              summary: a is unreachable
              description: Prometheus cannot scrape the node. Unless it is part of a cluster, its clients have no broker. Check its log for the cause.
      - eval_time: 1m
        alertname: MillraceDiskFull
        exp_alerts:
          - exp_labels: {severity: critical, instance: b}
            exp_annotations:
              summary: The disk of b is full
              description: The node rejects messages that must be stored on disk until free space reaches storage.resume_free.
      - eval_time: 60m
        alertname: MillraceQueueWithoutConsumers
        exp_alerts:
          - exp_labels: {severity: warning, queue: orders, group: billing}
            exp_annotations:
              summary: Group billing of queue orders has no consumers
              description: "12 messages are queued. If the consumer group is no longer needed, delete it: millrace queue groups orders --delete billing"
      - eval_time: 60m
        alertname: MillraceQueueBehind
        exp_alerts:
          - exp_labels: {severity: warning, queue: orders, group: workers}
            exp_annotations:
              summary: Group workers of queue orders is falling behind
              description: Messages arrive faster than they are consumed. The oldest has been queued for 1h 0m 0s. Add consumers or increase their prefetch.
      - {eval_time: 45m, alertname: MillraceDeadLetters}
      - eval_time: 55m
        alertname: MillraceDeadLetters
        exp_alerts:
          - exp_labels: {severity: warning, queue: orders, group: workers}
            exp_annotations:
              summary: Queue orders has new dead letters
              description: "Group workers failed to process messages. They are in orders.dlq with the failure reason. To redrive them, run: millrace queue redrive orders"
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
              description: "2 messages per second are rejected, for example because a queue is full or a client is not authorized. See Latest errors on the node's dashboard."
      - {eval_time: 5m, alertname: MillraceCertificateEnds}
      - eval_time: 30m
        alertname: MillracePartitionsWithoutLeader
      - eval_time: 60m
        alertname: MillraceCertificateEnds
        exp_alerts:
          - exp_labels: {severity: warning, instance: b, listener: mqtts}
            exp_annotations:
              summary: The certificate of listener mqtts on b expires soon
              description: "It expires in 20d 23h 30m 0s. Replace the certificate file, then run: millrace reload"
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
          - exp_labels: {severity: warning, node: "3"}
            exp_annotations:
              summary: Replicas on node 3 are out of sync
              description: "7 replicas are lagging. Until they catch up, the failure of another node can make their queues unavailable."
