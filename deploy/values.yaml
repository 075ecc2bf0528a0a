# Values of the Helm chart. docs/guides/kubernetes.md explains how to install and operate it.
# You must set image.repository, and either tls.issuerRef or both tls.memberSecret and tls.rootSecret.

# Three members tolerate one failure, and five tolerate two. Before you lower this number, remove
# the surplus members with `etcdctl member remove`.
replicas: 3

image:
  # The repository to which you have copied the image, such as registry.example/etcd.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Clients and peers always use TLS.
tls:
  # A cert-manager issuer, such as {name: etcd-ca}. If set, the chart requests both certificates.
  issuerRef: {}
  # Additional names in the member certificate that the chart requests.
  extraDnsNames: []
  # The Secret with the members' tls.crt, tls.key and ca.crt. Default: RELEASE-member-tls.
  memberSecret: ""
  # The Secret with the client certificate that etcdctl uses in the pods. Default: RELEASE-root-tls.
  rootSecret: ""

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
  # Prepended to each alert's runbook_url, which starts with "docs/runbooks/".
  runbookBaseUrl: ""

# "required" runs at most one member per node. "preferred" also works with fewer nodes than members,
# but the failure of one node can then cause quorum loss.
antiAffinity: required
podDisruptionBudget:
  enabled: true

# Additional server flags, such as --quota-backend-bytes=4294967296, and environment variables.
extraArgs: []
extraEnv: []

clusterDomain: cluster.local
nodeSelector: {}
podAnnotations: {}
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
