---
namespace: flowstone
name: cluster
version: 1.0.0
readme: README.md
description: Installs, changes and upgrades a Flowstone cluster, and migrates from Apache Kafka
authors: [The Flowstone authors]
license: [Apache-2.0]
tags: [infrastructure]
