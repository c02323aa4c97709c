apiVersion: v2
name: rivven
description: A cluster of rivven-node, a Kafka-compatible broker
type: application
version: 0.1.7
appVersion: 0.1.7
kubeVersion: ">=1.27.0-0"
keywords: [kafka, broker, streaming]
