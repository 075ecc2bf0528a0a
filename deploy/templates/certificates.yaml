{{- if .Values.tls.issuerRef }}
{{- $service := printf "%s.%s.svc" .Release.Name .Release.Namespace }}
# All members share one certificate. Its wildcard name stays valid when the cluster is scaled.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ .Release.Name }}-member
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  secretName: {{ include "quorate.memberSecret" . }}
  commonName: {{ .Release.Name }}-member
  dnsNames:
    - "*.{{ include "quorate.domain" . }}"
    - {{ .Release.Name }}
    - {{ .Release.Name }}.{{ .Release.Namespace }}
    - {{ $service }}
    - {{ $service }}.{{ .Values.clusterDomain }}
    {{- range .Values.tls.extraDnsNames }}
    - {{ . | quote }}
    {{- end }}
  usages: [digital signature, server auth, client auth]
  {{- include "quorate.certificateSpec" . | nindent 2 }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ .Release.Name }}-root
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  secretName: {{ include "quorate.rootSecret" . }}
  commonName: root
  usages: [digital signature, client auth]
  {{- include "quorate.certificateSpec" . | nindent 2 }}
{{- end }}

{{- define "quorate.certificateSpec" -}}
# Renew 45 days before expiry, because `etcdctl status` and the alerts warn at 30 days.
duration: 2160h
renewBefore: 1080h
privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
issuerRef:
  {{- toYaml .Values.tls.issuerRef | nindent 2 }}
{{- end }}
