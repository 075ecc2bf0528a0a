{{- /*
Restores a backup into the volume of the first pod, as a single-member cluster. The other pods start
empty and join that member. Both resources are pre-install hooks, so the restore runs exactly once
and finishes before any member starts.
*/}}
{{- if and .Values.restore.enabled .Release.IsInstall }}
{{- $fullname := include "quorate.fullname" . }}
{{- range until (int .Values.replicas) }}
{{- $claim := printf "data-%s-%d" $fullname . }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim }}
{{- fail (printf "cannot restore because the volume claim %s exists; use another release name, or delete the claim" $claim) }}
{{- end }}
{{- end }}
{{- $location := include "quorate.backupLocation" . | required "a restore needs backup.url or backup.existingClaim" }}
{{- $member := printf "%s-0" $fullname }}
{{- $peerUrl := printf "%s://%s.%s:2380" (include "quorate.scheme" .) $member (include "quorate.domain" .) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $member }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.selectorLabels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install
    helm.sh/hook-weight: "0"
    # The default policy would delete an existing claim with this name.
    helm.sh/hook-delete-policy: hook-failed
spec:
  {{- include "quorate.volumeClaimSpec" . | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $fullname }}-restore
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install
    helm.sh/hook-weight: "1"
    # A finished pod would keep Kubernetes from ever deleting the volume claim.
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-succeeded,hook-failed
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        {{- include "quorate.podLabels" (dict "root" . "component" "restore") | nindent 8 }}
    spec:
      restartPolicy: Never
      {{- include "quorate.podSpec" . | nindent 6 }}
      {{- with (.Values.affinity).nodeAffinity }}
      # The volume may be bound to the node on which this pod runs.
      affinity:
        nodeAffinity: {{ toJson . }}
      {{- end }}
      containers:
        - name: restore
          {{- include "quorate.dataContainer" . | nindent 10 }}
          command:
            - etcdutl
            - backup
            - restore
            - {{ $location | quote }}
            - --data-dir=/var/lib/etcd/data
            - --name={{ $member }}
            - --initial-advertise-peer-urls={{ $peerUrl }}
            - --initial-cluster={{ $member }}={{ $peerUrl }}
            # A new token gives the cluster a new ID, so that old members cannot join it.
            - --initial-cluster-token=restore-{{ now | unixEpoch }}
            {{- with .Values.restore.toTime }}
            - {{ print "--to-time=" . | quote }}
            {{- end }}
            {{- with .Values.restore.toRevision }}
            - --to-revision={{ . }}
            {{- end }}
            {{- with .Values.restore.timeline }}
            - {{ print "--timeline=" . | quote }}
            {{- end }}
            {{- if .Values.restore.ageIdentitySecret }}
            - --age-identity=/etc/etcd/age/identity
            {{- end }}
          {{- with .Values.extraEnv }}
          env:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/etcd }
            - { name: tmp, mountPath: /tmp }
            {{- if .Values.restore.ageIdentitySecret }}
            - { name: age, mountPath: /etc/etcd/age, readOnly: true }
            {{- end }}
            {{- if .Values.backup.existingClaim }}
            - { name: backups, mountPath: /var/backups/etcd, readOnly: true }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: data
          persistentVolumeClaim: { claimName: data-{{ $member }} }
        - name: tmp
          emptyDir: {}
        {{- with .Values.restore.ageIdentitySecret }}
        - name: age
          secret: { secretName: {{ . | quote }}, defaultMode: 288 } # 0440
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- with .Values.backup.existingClaim }}
        - name: backups
          persistentVolumeClaim: { claimName: {{ . | quote }} }
        {{- end }}
{{- end }}
