apiVersion: v2
name: flowstone
description: A Kafka-compatible event broker
type: application
version: 0.6.0
# The node id comes from the label apps.kubernetes.io/pod-index.
kubeVersion: ">=1.28.0-0"
