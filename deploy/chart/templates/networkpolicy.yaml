{{- if .Values.networkPolicy.enabled }}
{{- $selector := dict "matchLabels" (include "quorate.selectorLabels" . | fromYaml) }}
{{- /* Every rule includes the members, because an empty "from" would admit all sources. */}}
{{- $members := list (dict "podSelector" $selector) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "quorate.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  podSelector: {{ toJson $selector }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 2379 }]
      from: {{ concat $members (.Values.networkPolicy.clientsFrom | default list) | toJson }}
    - ports: [{ port: 2380 }]
      from: {{ toJson $members }}
    - ports: [{ port: 2381 }]
      from: {{ concat $members (.Values.networkPolicy.metricsFrom | default list) | toJson }}
{{- end }}
