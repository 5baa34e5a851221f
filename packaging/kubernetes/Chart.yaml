apiVersion: v2
name: squall
description: A Raft key-value store for Redis clients
type: application
# tools/release sets both. The chart needs the image of its own release.
version: 0.1.0
appVersion: "0.1.0"
kubeVersion: ">=1.28.0-0"
