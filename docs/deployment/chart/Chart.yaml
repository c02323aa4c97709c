apiVersion: v2
name: rivven
description: A cluster of rivven-node, a Kafka-compatible broker
type: application
version: 0.1.8
appVersion: 0.1.8
kubeVersion: ">=1.27.0-0"
keywords: [kafka, broker, streaming]
