{{- /* A plaintext peer port gives full access to the data, so it is always restricted. */}}
{{- if or .Values.networkPolicy.enabled (not .Values.tls.enabled) }}
{{- $selector := dict "matchLabels" (include "quorate.selectorLabels" . | fromYaml) }}
{{- /* A restriction always includes the members, because an empty "from" would admit all sources. */}}
{{- $members := list (dict "podSelector" $selector) }}
{{- $init := set (include "quorate.releaseLabels" . | fromYaml) "app.kubernetes.io/component" "init" }}
{{- $peers := append $members (dict "podSelector" (dict "matchLabels" $init)) }}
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
    {{- if .Values.networkPolicy.enabled }}
    - ports: [{ port: 2379 }]
      from: {{ concat $members (.Values.networkPolicy.clientsFrom | default list) | toJson }}
    - ports: [{ port: 2380 }]
      from: {{ toJson $peers }}
    - ports: [{ port: 2381 }]
      from: {{ concat $members (.Values.networkPolicy.metricsFrom | default list) | toJson }}
    {{- else }}
    - ports: [{ port: 2380 }]
      from: {{ toJson $peers }}
    # The other ports stay open. Ours are listed singly, because some network plugins ignore endPort.
    - ports: [{ port: 1, endPort: 2378 }, { port: 2379 }, { port: 2381 }, { port: 2382, endPort: 65535 }]
    {{- end }}
{{- end }}
