{{- /* Rejects the mistakes that the schema cannot explain well. This template renders nothing. */}}

{{- if and .Values.tls.enabled (not .Values.tls.issuerRef) (ne (empty .Values.tls.memberSecret) (empty .Values.tls.rootSecret)) }}
{{- fail "set both tls.memberSecret and tls.rootSecret, or neither" }}
{{- end }}

{{- $fullname := include "quorate.fullname" . }}
{{- $statefulSet := lookup "apps/v1" "StatefulSet" .Release.Namespace $fullname }}

{{- /* The scheme is part of the peer URLs, and a member does not start under other URLs than its own. */}}
{{- with $statefulSet }}
{{- $command := (first .spec.template.spec.containers).command | default list }}
{{- $otherScheme := ternary "http" "https" $.Values.tls.enabled }}
{{- if has (printf "--listen-peer-urls=%s://0.0.0.0:2380" $otherScheme) $command }}
{{- fail "tls.enabled cannot be changed after installation; restore a backup into a new release instead" }}
{{- end }}
{{- end }}

{{- /*
Kubernetes replaces the pods from the highest number down, and waits only for those that it has
replaced. So it would delete a ready pod above an unready one. Unready pods at the top are replaced
first, which lets an upgrade correct a failed one. Pods that a scale-down deletes may be unready.
*/}}
{{- if and $statefulSet (ne (dig "updateStrategy" "type" "" .Values.AsMap) "OnDelete") }}
{{- $unready := "" }}
{{- range $number := until (int $statefulSet.spec.replicas) }}
{{- $name := printf "%s-%d" $fullname $number }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace $name }}
{{- $isReady := false }}
{{- range dig "status" "conditions" list $pod }}
{{- if and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp) }}
{{- $isReady = true }}
{{- end }}
{{- end }}
{{- if and $isReady $unready }}
{{- $lines := list
  (printf "cannot upgrade while the pod %s is not ready, because restarting %s could cost the quorum." $unready $name)
  (printf "Wait for it, or find the cause with: kubectl --namespace %s describe pod %s" $.Release.Namespace $unready)
  (printf "If its volume is lost or corrupted, delete the claim data-%s and then the pod." $unready)
  "If it needs the new values, upgrade with updateStrategy.type=OnDelete, delete the pod, and then upgrade with updateStrategy.type=RollingUpdate."
}}
{{- fail (join "\n" $lines) }}
{{- else if and (not $isReady) (lt $number (int $.Values.replicas)) }}
{{- $unready = $name }}
{{- end }}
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
{{- $hasOwnCertificates := and .Values.tls.enabled (or .Values.tls.memberSecret .Values.tls.issuerRef) }}
{{- range $side := list "client" "peer" }}
{{- $bitnami := get $.Values.auth $side | default dict }}
{{- if $bitnami.secureTransport }}
{{- if not $.Values.tls.enabled }}
{{- fail (printf "auth.%s.secureTransport does not enable TLS in this chart; set tls.enabled" $side) }}
{{- end }}
{{- if and $bitnami.existingSecret (not $hasOwnCertificates) }}
{{- fail (printf "auth.%s.existingSecret does not select certificates in this chart; set tls.memberSecret and tls.rootSecret" $side) }}
{{- end }}
{{- if and (eq $side "client") $bitnami.enableAuthentication (not $.Values.tls.clientCertAuth) }}
{{- fail "auth.client.enableAuthentication does not require certificates in this chart; set tls.clientCertAuth" }}
{{- end }}
{{- end }}
{{- end }}
{{- range $from, $to := dict "size" "size" "storageClass" "className" }}
{{- $value := get ($.Values.persistence | default dict) $from }}
{{- if and $value (ne (toString $value) (toString (get $.Values.storage $to))) }}
{{- fail (printf "persistence.%s does not configure the volumes in this chart; give it and storage.%s the same value" $from $to) }}
{{- end }}
{{- end }}
{{- if and (.Values.disasterRecovery).enabled (not (include "quorate.backupLocation" .)) }}
{{- fail "disasterRecovery does not enable backups in this chart; set backup.url or backup.existingClaim" }}
{{- end }}
{{- if and (.Values.startFromSnapshot).enabled .Release.IsInstall (not .Values.restore.enabled) }}
{{- fail "startFromSnapshot does not restore data in this chart; set restore.enabled, or disable it" }}
{{- end }}
