# Values of the Helm chart. docs/guides/kubernetes.md explains how to install and operate it.
# Only image.repository is required, and a published chart sets it.

# Resources are named RELEASE-quorate, or RELEASE-ALIAS in a dependency. The comments below call this
# name FULLNAME. nameOverride replaces its second part, and fullnameOverride all of it. The name cannot be
# changed after installation.
nameOverride: ""
fullnameOverride: ""

# Three members tolerate one failure, and five tolerate two. Before you lower this number, remove
# the surplus members with `etcdctl member remove`.
replicas: 3

# With OnDelete, an upgrade restarts no pod, and a pod gets the new settings when you delete it.
updateStrategy:
  type: RollingUpdate
# How long a deleted pod keeps running while the other members have no quorum without it.
stopWaitSeconds: 600

image:
  # The repository to which you have copied the image, such as registry.example/etcd.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Unless you set issuerRef, or memberSecret and rootSecret, the chart generates a CA and certificates.
tls:
  # If false, clients and peers use plaintext. This cannot be changed after installation.
  enabled: true
  # If false, clients need no certificate. Set auth.rootPasswordSecret too, or any client has full access.
  clientCertAuth: true
  # A cert-manager issuer, such as {name: etcd-ca}. If set, the chart requests both certificates.
  issuerRef: {}
  # Additional names in the member certificate that the chart requests or generates.
  extraDnsNames: []
  # The Secret with the members' tls.crt, tls.key and ca.crt. Default: FULLNAME-member-tls.
  memberSecret: ""
  # The Secret with the client certificate that etcdctl uses in the pods. Default: FULLNAME-root-tls.
  rootSecret: ""

auth:
  # A Secret with root's password, without a trailing newline. If set, the members enable authentication
  # before they serve any client. Changing the Secret later does not change the password.
  rootPasswordSecret: ""
  rootPasswordKey: password
  # Without TLS, members sign their join requests with the key "secret" of this Secret, which must have
  # at least 16 bytes. Default: the chart generates FULLNAME-join.
  joinSecret: ""

# The volume of each member. Kubernetes does not allow you to change these values after installation.
storage:
  size: 10Gi
  # Default: the cluster's default storage class.
  className: ""

# A member rejects new keys before it reaches the memory limit. See docs/guides/sizing.md.
resources:
  requests: { cpu: 500m, memory: 1Gi }
  limits: { memory: 1Gi }

# Backups are disabled unless you set either url or existingClaim.
backup:
  # s3://BUCKET/PREFIX, optionally with ?endpoint=URL&region=REGION.
  url: ""
  # A ReadWriteMany volume claim that all members share.
  existingClaim: ""
  # A Secret with environment variables such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  credentialsSecret: ""
  # Archive all changes between full backups, for point-in-time recovery.
  continuous: true
  # The time between full backups, and the number of full backups that each member keeps.
  interval: 24h
  keep: 7
  # The age public keys with which to encrypt the backups.
  ageRecipients: []

# Restores the backups configured above into a new release. Only `helm install` reads these values.
restore:
  enabled: false
  # An RFC 3339 time, or a revision in quotes. Default: the latest recoverable point.
  toTime: ""
  toRevision: ""
  # The timeline, as shown by `etcdutl backup list`. Required if more than one matches.
  timeline: ""
  # A Secret with an age identity under the key "identity". Required for encrypted backups.
  ageIdentitySecret: ""

# A ServiceMonitor and a PrometheusRule with the rules in alerts.yml. Requires the Prometheus Operator.
monitoring:
  enabled: false
  interval: 15s
  # The labels by which your Prometheus selects these resources.
  labels: {}
  # Prepended to each alert's runbook_url, which starts with "docs/".
  runbookBaseUrl: ""

# "required" runs at most one member per node. "preferred" also works with fewer nodes than members,
# but the failure of one node can then cause quorum loss.
antiAffinity: preferred
# A podAntiAffinity here replaces the one that antiAffinity selects.
affinity: {}
# A constraint without a labelSelector applies to the members.
topologySpreadConstraints: []
podDisruptionBudget:
  enabled: true

# Limits incoming connections. Only members and the init Job can reach the peer port, which without
# TLS applies even if this is disabled.
networkPolicy:
  enabled: false
  # The NetworkPolicy peers that can reach the client port. Default: all pods in this namespace.
  clientsFrom: [{ podSelector: {} }]
  # The peers that can reach the metrics port. Default: all pods in all namespaces.
  metricsFrom: [{ namespaceSelector: {} }]

# Additional server flags, such as --quota-backend-bytes=4294967296, and environment variables.
extraArgs: []
extraEnv: []
# Additional volumes of the members and the Jobs, for example with the CA of an S3 server.
extraVolumes: []
extraVolumeMounts: []

clusterDomain: cluster.local
nodeSelector: {}
podAnnotations: {}
podLabels: {}
priorityClassName: ""
# An existing service account, for example one that is bound to a cloud role for backups.
serviceAccountName: ""
tolerations: []

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65534
  runAsGroup: 65534
  fsGroup: 65534
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
