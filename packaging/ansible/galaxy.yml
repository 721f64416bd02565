---
namespace: flowstone
name: cluster
version: 1.0.0
readme: README.md
description: Installs, changes and upgrades a secured Flowstone cluster
authors: [The Flowstone authors]
license: [Apache-2.0]
tags: [infrastructure]
