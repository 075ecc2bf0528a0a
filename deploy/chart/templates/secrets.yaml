{{- /*
The Secrets that the chart generates when the values name none. `lookup` carries them across upgrades.

`helm template` and Argo CD cannot look anything up, so they generate new keys every time. Applying
those would lock out all clients, and split the members. The Secrets are therefore immutable: the API
server rejects the new keys, and the cluster keeps running.
*/}}
{{- $fullname := include "quorate.fullname" . }}

{{- if and (not .Values.tls.enabled) (not .Values.auth.joinSecret) }}
{{- $name := include "quorate.joinSecret" . }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace $name }}
{{- $data := $existing.data | default (dict "secret" (randAlphaNum 32 | b64enc)) }}
{{ include "quorate.secret" (dict "root" . "name" $name "data" $data) }}
{{- end }}

{{- if and .Values.tls.enabled (not .Values.tls.issuerRef) (not .Values.tls.memberSecret) }}
{{- /* Nothing renews these certificates automatically, so they are valid for 10 years, and the CA for 20. */}}
{{- $caName := printf "%s-ca" $fullname }}
{{- $caData := (lookup "v1" "Secret" .Release.Namespace $caName).data }}
{{- if not $caData }}
{{- $new := genCA $caName 7300 }}
{{- $caData = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
{{- end }}
{{- /* The CA outlives the release, as the volumes do, so that client certificates stay valid after a restore. */}}
{{- $keep := dict "helm.sh/resource-policy" "keep" }}
{{ include "quorate.secret" (dict "root" . "name" $caName "data" $caData "annotations" $keep) }}

{{- $caCert := get $caData "tls.crt" }}
{{- $ca := buildCustomCert $caCert (get $caData "tls.key") }}
{{- $dnsNames := include "quorate.dnsNames" . | fromYamlArray }}
{{- $member := dict "name" (include "quorate.memberSecret" .) "commonName" (printf "%s-member" $fullname) "dnsNames" $dnsNames }}
{{- $root := dict "name" (include "quorate.rootSecret" .) "commonName" "root" "dnsNames" (list) }}
{{- range list $member $root }}
{{- $issuedFor := print $caCert .dnsNames | sha256sum }}
{{- $existing := lookup "v1" "Secret" $.Release.Namespace .name }}
{{- $data := $existing.data }}
{{- if not $existing }}
{{- $new := genSignedCert .commonName nil .dnsNames 3650 $ca }}
{{- $data = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) "ca.crt" $caCert }}
{{- else if ne (dig "metadata" "annotations" "checksum/issued-for" "" $existing) $issuedFor }}
{{- fail (printf "the Secret %s was issued for other DNS names or by another CA; see \"Renew the generated certificates\" in docs/guides/kubernetes.md" .name) }}
{{- end }}
{{ include "quorate.secret" (dict "root" $ "name" .name "data" $data "annotations" (dict "checksum/issued-for" $issuedFor)) }}
{{- end }}
{{- end }}

{{- define "quorate.secret" -}}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ .name }}
  namespace: {{ .root.Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" .root | nindent 4 }}
  {{- with .annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
immutable: true
data:
  {{- toYaml .data | nindent 2 }}
{{- end }}
