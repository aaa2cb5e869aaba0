apiVersion: v2
name: lockgate
description: A message broker for durable streams and work queues
type: application
version: 0.7.0
appVersion: 0.7.0
# Node ids come from StatefulSet start ordinals and the pod-index label.
kubeVersion: ">=1.28.0-0"
annotations:
  licenses: Apache-2.0
