apiVersion: v2
name: tallystick
description: A bank's node, books service, fraud service and ISO 20022 gateway
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.29.0-0"  # ReadWriteOncePod
