apiVersion: v2
name: mmapd
description: A distributed, strongly consistent key-value store with an HTTP API and etcd's v3 API
type: application
version: 0.9.0
appVersion: 0.9.0
kubeVersion: ">=1.31.0-0"
keywords: [key-value, raft, etcd]
