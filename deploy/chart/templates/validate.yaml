{{- /* Rejects the mistakes that the schema cannot explain well. This template renders nothing. */}}

{{- if and .Values.tls.enabled (not .Values.tls.issuerRef) (ne (empty .Values.tls.memberSecret) (empty .Values.tls.rootSecret)) }}
{{- fail "set both tls.memberSecret and tls.rootSecret, or neither" }}
{{- end }}

{{- /* The scheme is part of the peer URLs, and a member does not start under other URLs than its own. */}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "quorate.fullname" .) }}
{{- $command := (first .spec.template.spec.containers).command | default list }}
{{- $otherScheme := ternary "http" "https" $.Values.tls.enabled }}
{{- if has (printf "--listen-peer-urls=%s://0.0.0.0:2380" $otherScheme) $command }}
{{- fail "tls.enabled cannot be changed after installation; restore a backup into a new release instead" }}
{{- end }}
{{- end }}

{{- /* Values of Bitnami's chart are ignored, except where that would be dangerous. */}}
{{- $rbac := .Values.auth.rbac | default dict }}
{{- if and (or $rbac.create $rbac.enabled) (not .Values.auth.rootPasswordSecret) }}
{{- fail "auth.rbac does not enable authentication in this chart; set auth.rootPasswordSecret" }}
{{- end }}
{{- if and .Values.replicaCount (ne (int .Values.replicaCount) (int .Values.replicas)) }}
{{- fail "replicaCount does not set the number of members in this chart; set replicas to the same number" }}
{{- end }}
