apiVersion: v2
name: quorate
description: Quorate, a drop-in replacement for etcd
type: application
version: 0.3.0
# The default image tag: the etcd release that Quorate is compatible with, then Quorate's version.
appVersion: 3.7.5-quorate0.3.0
# Since 1.27, the StatefulSet controller recreates the deleted volume claim of a pending pod.
kubeVersion: ">=1.27.0-0"
keywords: [etcd, key-value, raft]
