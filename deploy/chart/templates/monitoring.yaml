{{- if .Values.monitoring.enabled }}
{{- $job := include "quorate.job" . }}
{{- $labels := merge (include "quorate.labels" . | fromYaml) .Values.monitoring.labels }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "quorate.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- toYaml $labels | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "quorate.selectorLabels" . | nindent 6 }}
  endpoints:
    - port: metrics
      interval: {{ .Values.monitoring.interval }}
      relabelings:
        - { action: replace, targetLabel: job, replacement: {{ $job | quote }} }
        # A pod's address changes when the pod is recreated, but its name does not.
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
---
{{- /* Restrict each rule to this release's job, so that several releases can share a Prometheus. */}}
{{- $rules := .Files.Get "alerts.yml" | fromYaml }}
{{- range $rules.groups }}
{{- range .rules }}
{{- $_ := set . "expr" (printf "(\n%s\n) and on (job) label_replace(vector(1), \"job\", %q, \"\", \"\")" (trim .expr) $job) }}
{{- with .annotations }}
{{- $_ := set . "runbook_url" (print $.Values.monitoring.runbookBaseUrl .runbook_url) }}
{{- end }}
{{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "quorate.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- toYaml $labels | nindent 4 }}
spec:
  {{- toYaml $rules | nindent 2 }}
{{- end }}
