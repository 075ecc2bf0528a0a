{{/* In a dependency, .Chart.Name is the alias. */}}
{{- define "quorate.name" -}}
{{ .Values.nameOverride | default .Chart.Name | trunc 63 | trimSuffix "-" }}
{{- end }}

{{/*
The name of the StatefulSet, and the prefix of all other names. It is limited to 52 characters, because
Kubernetes appends 11 to it in a pod label.
*/}}
{{- define "quorate.fullname" -}}
{{- $name := include "quorate.name" . }}
{{- $default := ternary .Release.Name (printf "%s-%s" .Release.Name $name) (contains $name .Release.Name) }}
{{- .Values.fullnameOverride | default $default | trunc 52 | trimSuffix "-" }}
{{- end }}

{{/* Selects the members and the pods of the Jobs. */}}
{{- define "quorate.releaseLabels" -}}
app.kubernetes.io/name: {{ include "quorate.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "quorate.selectorLabels" -}}
{{ include "quorate.releaseLabels" . }}
app.kubernetes.io/component: member
{{- end }}

{{- define "quorate.labels" -}}
{{ include "quorate.releaseLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimSuffix "-" }}
{{- end }}

{{/* The labels of a pod. Takes "root" and "component". podLabels cannot override the chart's labels. */}}
{{- define "quorate.podLabels" -}}
{{- $labels := set (include "quorate.labels" .root | fromYaml) "app.kubernetes.io/component" .component }}
{{- merge $labels (.root.Values.podLabels | default dict) | toYaml }}
{{- end }}

{{/* The scheme of the client and peer URLs. */}}
{{- define "quorate.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{/* The DNS domain of the pods. The pod "etcd-0" has the name "etcd-0.DOMAIN". */}}
{{- define "quorate.domain" -}}
{{ include "quorate.fullname" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The names in the certificate that all members share. The wildcard stays valid when the cluster is scaled. */}}
{{- define "quorate.dnsNames" -}}
{{- $fullname := include "quorate.fullname" . }}
{{- $names := list (printf "*.%s" (include "quorate.domain" .)) }}
{{- range $service := list $fullname (printf "%s-headless" $fullname) }}
{{- $qualified := printf "%s.%s" $service $.Release.Namespace }}
{{- $names = concat $names (list $service $qualified (printf "%s.svc" $qualified) (printf "%s.svc.%s" $qualified $.Values.clusterDomain)) }}
{{- end }}
{{- concat $names (.Values.tls.extraDnsNames | default list) | toYaml }}
{{- end }}

{{/* The Prometheus job. It is unique per cluster, and contains "etcd" so that the alerts cover a member that has never started. */}}
{{- define "quorate.job" -}}
etcd/{{ .Release.Namespace }}/{{ include "quorate.fullname" . }}
{{- end }}

{{- define "quorate.memberSecret" -}}
{{ .Values.tls.memberSecret | default (printf "%s-member-tls" (include "quorate.fullname" .)) }}
{{- end }}

{{- define "quorate.rootSecret" -}}
{{ .Values.tls.rootSecret | default (printf "%s-root-tls" (include "quorate.fullname" .)) }}
{{- end }}

{{- define "quorate.joinSecret" -}}
{{ .Values.auth.joinSecret | default (printf "%s-join" (include "quorate.fullname" .)) }}
{{- end }}

{{- define "quorate.volumeClaimSpec" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.storage.className }}
storageClassName: {{ . | quote }}
{{- end }}
resources:
  requests:
    storage: {{ .Values.storage.size }}
{{- end }}

{{/* The pod settings that the members and the Jobs share. */}}
{{- define "quorate.podSpec" -}}
automountServiceAccountToken: false
# A Service named "etcd" would otherwise set ETCD_* variables, which the server reads as flags.
enableServiceLinks: false
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- range $field := list "imagePullSecrets" "nodeSelector" "priorityClassName" "serviceAccountName" "tolerations" }}
{{- with get $.Values $field }}
{{ toYaml (dict $field .) }}
{{- end }}
{{- end }}
{{- end }}

{{/* The container settings that the members and the Jobs share. */}}
{{- define "quorate.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* The settings of a container that works with the data: a member, or the restore Job. */}}
{{- define "quorate.dataContainer" -}}
{{ include "quorate.container" . }}
resources:
  {{- toYaml .Values.resources | nindent 2 }}
{{- with .Values.backup.credentialsSecret }}
envFrom:
  - secretRef:
      name: {{ . | quote }}
{{- end }}
{{- end }}

{{/* The flags with which the members and the init Job reach the members. */}}
{{- define "quorate.peerFlags" -}}
{{- $fullname := include "quorate.fullname" . }}
{{- $domain := include "quorate.domain" . }}
{{- $members := list }}
{{- range until (int .Values.replicas) }}
{{- $name := printf "%s-%d" $fullname . }}
{{- $members = append $members (printf "%s=%s://%s.%s:2380" $name (include "quorate.scheme" $) $name $domain) }}
{{- end -}}
# All replicas are listed, so that a new cluster forms only if every volume is empty.
- --initial-cluster={{ join "," $members }}
{{- if .Values.tls.enabled }}
- --peer-cert-file=/etc/etcd/member/tls.crt
- --peer-key-file=/etc/etcd/member/tls.key
- --peer-trusted-ca-file=/etc/etcd/member/ca.crt
- --peer-client-cert-auth
# The same CA signs client certificates, which must not give access to the peer port.
# Only the wildcard certificate that all members share is valid for this name.
- --peer-cert-allowed-hostname={{ $fullname }}-0.{{ $domain }}
{{- else }}
- --auto-join-secret-file=/etc/etcd/join/secret
{{- end }}
{{- end }}

{{/* The volume with the credentials that those flags name, and its mount. */}}
{{- define "quorate.peerVolume" -}}
{{- if .Values.tls.enabled -}}
- name: member-tls
  secret: { secretName: {{ include "quorate.memberSecret" . | quote }}, defaultMode: 288 } # 0440
{{- else -}}
- name: join-secret
  secret: { secretName: {{ include "quorate.joinSecret" . | quote }}, defaultMode: 288 } # 0440
{{- end }}
{{- end }}

{{- define "quorate.peerVolumeMount" -}}
{{- if .Values.tls.enabled -}}
- { name: member-tls, mountPath: /etc/etcd/member, readOnly: true }
{{- else -}}
- { name: join-secret, mountPath: /etc/etcd/join, readOnly: true }
{{- end }}
{{- end }}

{{/* The value of --backup-dir, or nothing if backups are disabled. */}}
{{- define "quorate.backupLocation" -}}
{{- if and .Values.backup.url .Values.backup.existingClaim }}
{{- fail "set only one of backup.url and backup.existingClaim" }}
{{- else if .Values.backup.existingClaim -}}
/var/backups/etcd
{{- else }}
{{- .Values.backup.url }}
{{- end }}
{{- end }}
