{{- /*
Sends the one request that creates the cluster. Empty members wait for it, so a second request would
turn the loss of all volumes into a healthy, empty cluster.

The Job is rendered only by an installation that has listed the volume claims and found none of ours.
`helm template` and Argo CD cannot list anything, and report every run as an installation, so they
never render it.

The Job cannot be a hook: Helm would wait for it before it creates the pods, or with --wait, for ready
pods before it creates the Job. It is therefore part of the first revision, and a rollback can create
it again. So it takes its permission from a ConfigMap that hooks write: an installation grants it, and
every upgrade and rollback withdraws it.
*/}}
{{- $fullname := include "quorate.fullname" . }}
{{- $name := printf "%s-init" $fullname }}
{{- $claims := lookup "v1" "PersistentVolumeClaim" .Release.Namespace "" }}
{{- $isNew := and $claims .Release.IsInstall (not .Values.restore.enabled) }}
{{- range $claims.items }}
{{- if regexMatch (printf "^data-%s-[0-9]+$" $fullname) .metadata.name }}
{{- $isNew = false }}
{{- end }}
{{- end }}

{{- if $claims }}
{{- /* With --help, the command sends nothing and succeeds. */}}
{{- $options := dict "pre-upgrade,pre-rollback" "--help" "post-delete" "--help" }}
{{- if $isNew }}
{{- $_ := set $options "pre-install" "--allow-existing" }}
{{- end }}
{{- range $events, $option := $options }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-delete-policy: before-hook-creation{{ if eq $events "post-delete" }},hook-succeeded{{ end }}
data:
  option: {{ $option | quote }}
{{- end }}
{{- end }}

{{- if $isNew }}
{{- /* Long enough for new nodes and image pulls. The request must not remain pending for ever. */}}
{{- $timeoutSeconds := 3600 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    # Flux would create a deleted Job again, without running a hook.
    helm.toolkit.fluxcd.io/driftDetection: disabled
spec:
  activeDeadlineSeconds: {{ $timeoutSeconds }}
  template:
    metadata:
      labels:
        {{- include "quorate.podLabels" (dict "root" . "component" "init") | nindent 8 }}
    spec:
      restartPolicy: OnFailure
      # The peer port accepts the members' certificate only from a host that matches its wildcard.
      hostname: {{ $name }}
      subdomain: {{ $fullname }}-headless
      {{- include "quorate.podSpec" . | nindent 6 }}
      {{- with (.Values.affinity).nodeAffinity }}
      affinity:
        nodeAffinity: {{ toJson . }}
      {{- end }}
      containers:
        - name: init
          {{- include "quorate.container" . | nindent 10 }}
          {{- /* With a member's requests, this pod could take the place of a member that it waits for. */}}
          {{- $small := dict "requests" (dict "cpu" "10m" "memory" "128Mi") "limits" (dict "memory" "256Mi") }}
          resources: {{ merge $small (.Values.resources | default dict) | toJson }}
          command:
            - etcd
            - init
            - $(INIT_OPTION)
            - --timeout={{ $timeoutSeconds }}s
            {{- include "quorate.peerFlags" . | nindent 12 }}
            {{- range .Values.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          env:
            - name: INIT_OPTION
              valueFrom: { configMapKeyRef: { name: {{ $name }}, key: option } }
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          volumeMounts:
            {{- include "quorate.peerVolumeMount" . | nindent 12 }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- include "quorate.peerVolume" . | nindent 8 }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}
