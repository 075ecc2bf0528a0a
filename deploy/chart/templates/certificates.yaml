{{- if and .Values.tls.enabled .Values.tls.issuerRef }}
{{- $fullname := include "quorate.fullname" . }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $fullname }}-member
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  secretName: {{ include "quorate.memberSecret" . }}
  commonName: {{ $fullname }}-member
  dnsNames:
    {{- include "quorate.dnsNames" . | nindent 4 }}
  usages: [digital signature, server auth, client auth]
  {{- include "quorate.certificateSpec" . | nindent 2 }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $fullname }}-root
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
