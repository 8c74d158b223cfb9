apiVersion: v2
name: millrace
description: Deploys a cluster of Millrace, an MQTT broker with durable queues
type: application
version: 0.1.0
appVersion: "0.1.0"
# The preStop sleep action requires Kubernetes 1.30 or later.
kubeVersion: ">=1.30.0-0"
