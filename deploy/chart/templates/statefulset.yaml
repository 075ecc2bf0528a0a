{{- $fullname := include "quorate.fullname" . }}
{{- $scheme := include "quorate.scheme" . }}
{{- $domain := include "quorate.domain" . }}
{{- $hasClientCertAuth := and .Values.tls.enabled .Values.tls.clientCertAuth }}
{{- /* `helm upgrade --reuse-values` does not add the defaults of values that are new in a chart. */}}
{{- $stopWaitSeconds := dig "stopWaitSeconds" 600 .Values.AsMap | int -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $fullname }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $fullname }}-headless
  # No member becomes ready until a quorum is running, so the pods must start together.
  podManagementPolicy: Parallel
  {{- if eq (dig "updateStrategy" "type" "" .Values.AsMap) "OnDelete" }}
  updateStrategy: { type: OnDelete }
  {{- else }}
  # With a partition, a pod that is deleted during a rollout gets the new settings. It is set here,
  # because Helm could not remove the default when it switches to OnDelete.
  updateStrategy: { type: RollingUpdate, rollingUpdate: { partition: 0 } }
  {{- end }}
  selector:
    matchLabels:
      {{- include "quorate.selectorLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "quorate.podLabels" (dict "root" . "component" "member") | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "quorate.podSpec" . | nindent 6 }}
      # The preStop hook counts against this period.
      terminationGracePeriodSeconds: {{ add $stopWaitSeconds 60 }}
      {{- $selector := dict "matchLabels" (include "quorate.selectorLabels" . | fromYaml) }}
      {{- $sameNode := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
      {{- $sameZone := dict "topologyKey" "topology.kubernetes.io/zone" "labelSelector" $selector }}
      affinity:
        {{- with omit (.Values.affinity | default dict) "podAntiAffinity" }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        podAntiAffinity:
          {{- with (.Values.affinity).podAntiAffinity }}
          {{- toYaml . | nindent 10 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - { weight: 100, podAffinityTerm: {{ toJson $sameZone }} }
          {{- if eq .Values.antiAffinity "preferred" }}
            - { weight: 100, podAffinityTerm: {{ toJson $sameNode }} }
          {{- else }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ toJson $sameNode }}
          {{- end }}
          {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        - {{ set (deepCopy .) "labelSelector" (.labelSelector | default $selector) | toJson }}
        {{- end }}
      {{- end }}
      containers:
        - name: etcd
          {{- include "quorate.dataContainer" . | nindent 10 }}
          command:
            - etcd
            - --name=$(POD_NAME)
            # A subdirectory, because the root of a volume is not private to the member.
            - --data-dir=/var/lib/etcd/data
            - --auto-join
            {{- include "quorate.peerFlags" . | nindent 12 }}
            - --listen-peer-urls={{ $scheme }}://0.0.0.0:2380
            - --initial-advertise-peer-urls={{ $scheme }}://$(POD_NAME).{{ $domain }}:2380
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --advertise-client-urls={{ $scheme }}://$(POD_NAME).{{ $domain }}:2379
            - --listen-metrics-urls=http://0.0.0.0:2381
            {{- if .Values.tls.enabled }}
            - --cert-file=/etc/etcd/member/tls.crt
            - --key-file=/etc/etcd/member/tls.key
            {{- if .Values.tls.clientCertAuth }}
            - --trusted-ca-file=/etc/etcd/member/ca.crt
            - --client-cert-auth
            {{- end }}
            {{- end }}
            {{- if .Values.auth.rootPasswordSecret }}
            - --root-password-file=/etc/etcd/auth/root-password
            {{- end }}
            {{- with include "quorate.backupLocation" . }}
            - {{ print "--backup-dir=" . | quote }}
            - --backup-continuous={{ $.Values.backup.continuous }}
            - --backup-interval={{ $.Values.backup.interval }}
            - --backup-keep={{ $.Values.backup.keep }}
            {{- with $.Values.backup.ageRecipients }}
            - --backup-age-recipients={{ join "," . }}
            {{- end }}
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            # For the preStop hook, and for `kubectl exec POD -- etcdctl`.
            - { name: ETCDCTL_ENDPOINTS, value: "{{ $scheme }}://$(POD_NAME).{{ $domain }}:2379" }
            {{- if .Values.tls.enabled }}
            - { name: ETCDCTL_CACERT, value: /etc/etcd/member/ca.crt }
            {{- end }}
            {{- if $hasClientCertAuth }}
            - { name: ETCDCTL_CERT, value: /etc/etcd/root/tls.crt }
            - { name: ETCDCTL_KEY, value: /etc/etcd/root/tls.key }
            {{- else if .Values.auth.rootPasswordSecret }}
            - { name: ETCDCTL_USER, value: root }
            - name: ETCDCTL_PASSWORD
              valueFrom:
                secretKeyRef:
                  name: {{ .Values.auth.rootPasswordSecret | quote }}
                  key: {{ .Values.auth.rootPasswordKey | quote }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - { name: client, containerPort: 2379 }
            - { name: peer, containerPort: 2380 }
            - { name: metrics, containerPort: 2381 }
          {{- if ge (int .Values.replicas) 3 }}
          # Kubernetes restarts a pod even while another is down, and no PodDisruptionBudget applies to
          # that. The hook keeps the member running until the others form a quorum without it. It gives
          # up if it finds no quorum to protect, as when an uninstall has deleted the members' DNS names.
          lifecycle:
            preStop:
              exec:
                command: [etcdctl, member, ok-to-stop, --self, --wait={{ $stopWaitSeconds }}s, --isolation-timeout=10s]
          {{- end }}
          # /livez also succeeds while the member loads its data, waits to join or has no quorum,
          # because a restart would not help in those states. A frozen member ignores SIGTERM, so
          # these probes have their own grace period, without the wait for the quorum.
          startupProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 150
            terminationGracePeriodSeconds: 30
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
            terminationGracePeriodSeconds: 30
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          volumeMounts:
            - { name: data, mountPath: /var/lib/etcd }
            {{- include "quorate.peerVolumeMount" . | nindent 12 }}
            {{- if $hasClientCertAuth }}
            - { name: root-tls, mountPath: /etc/etcd/root, readOnly: true }
            {{- end }}
            {{- if .Values.auth.rootPasswordSecret }}
            - { name: root-password, mountPath: /etc/etcd/auth, readOnly: true }
            {{- end }}
            {{- if .Values.backup.existingClaim }}
            - { name: backups, mountPath: /var/backups/etcd }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- include "quorate.peerVolume" . | nindent 8 }}
        {{- if $hasClientCertAuth }}
        - name: root-tls
          secret: { secretName: {{ include "quorate.rootSecret" . | quote }}, defaultMode: 288 }
        {{- end }}
        {{- with .Values.auth.rootPasswordSecret }}
        - name: root-password
          secret:
            secretName: {{ . | quote }}
            items: [{ key: {{ $.Values.auth.rootPasswordKey | quote }}, path: root-password }]
            defaultMode: 288
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- with .Values.backup.existingClaim }}
        - name: backups
          persistentVolumeClaim: { claimName: {{ . | quote }} }
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        {{- include "quorate.volumeClaimSpec" . | nindent 8 }}
