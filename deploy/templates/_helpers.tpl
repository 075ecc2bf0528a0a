{{/* Resources are named after the release, so the release "etcd" has the pod "etcd-0". */}}

{{- define "quorate.selectorLabels" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: member
{{- end }}

{{- define "quorate.labels" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{/* The DNS domain of the pods. The pod "etcd-0" has the name "etcd-0.DOMAIN". */}}
{{- define "quorate.domain" -}}
{{ .Release.Name }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The Prometheus job. It is unique per release, and contains "etcd" as the dashboard requires. */}}
{{- define "quorate.job" -}}
etcd/{{ .Release.Namespace }}/{{ .Release.Name }}
{{- end }}

{{- define "quorate.memberSecret" -}}
{{ .Values.tls.memberSecret | default (printf "%s-member-tls" .Release.Name) }}
{{- end }}

{{- define "quorate.rootSecret" -}}
{{ .Values.tls.rootSecret | default (printf "%s-root-tls" .Release.Name) }}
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

{{/* The pod settings that the members and the restore Job share. */}}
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

{{/* The container settings that the members and the restore Job share. */}}
{{- define "quorate.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
resources:
  {{- toYaml .Values.resources | nindent 2 }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
terminationMessagePolicy: FallbackToLogsOnError
{{- with .Values.backup.credentialsSecret }}
envFrom:
  - secretRef:
      name: {{ . | quote }}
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
