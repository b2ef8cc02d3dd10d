apiVersion: v2
name: kvraft
description: A Raft-replicated key-value store, with TLS and access control from the first second
type: application
version: 2.1.0
appVersion: 2.1.0
kubeVersion: ">=1.27.0-0"
