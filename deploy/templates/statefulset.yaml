{{- if not (or .Values.tls.issuerRef (and .Values.tls.memberSecret .Values.tls.rootSecret)) }}
{{- fail "set tls.issuerRef, or both tls.memberSecret and tls.rootSecret" }}
{{- end }}
{{- $domain := include "quorate.domain" . }}
{{- $members := list }}
{{- range until (int .Values.replicas) }}
{{- $name := printf "%s-%d" $.Release.Name . }}
{{- $members = append $members (printf "%s=https://%s.%s:2380" $name $name $domain) }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-headless
  # No member becomes ready until a quorum is running, so the pods must start together.
  podManagementPolicy: Parallel
  # During a rolling update, give clients time to reconnect before the next member stops.
  minReadySeconds: 5
  selector:
    matchLabels:
      {{- include "quorate.selectorLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "quorate.selectorLabels" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "quorate.podSpec" . | nindent 6 }}
      {{- $selector := dict "matchLabels" (include "quorate.selectorLabels" . | fromYaml) }}
      {{- $sameNode := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
      {{- $sameZone := dict "topologyKey" "topology.kubernetes.io/zone" "labelSelector" $selector }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - { weight: 100, podAffinityTerm: {{ toJson $sameZone }} }
          {{- if eq .Values.antiAffinity "preferred" }}
            - { weight: 100, podAffinityTerm: {{ toJson $sameNode }} }
          {{- else }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ toJson $sameNode }}
          {{- end }}
      containers:
        - name: etcd
          {{- include "quorate.container" . | nindent 10 }}
          command:
            - etcd
            - --name=$(POD_NAME)
            # A subdirectory, because the root of a volume is not private to the member.
            - --data-dir=/var/lib/etcd/data
            - --auto-join
            # All replicas are listed, so that a new cluster forms only if every volume is empty.
            - --initial-cluster={{ join "," $members }}
            - --listen-peer-urls=https://0.0.0.0:2380
            - --initial-advertise-peer-urls=https://$(POD_NAME).{{ $domain }}:2380
            - --peer-cert-file=/etc/etcd/member/tls.crt
            - --peer-key-file=/etc/etcd/member/tls.key
            - --peer-trusted-ca-file=/etc/etcd/member/ca.crt
            - --peer-client-cert-auth
            # The same CA signs client certificates, which must not give access to the peer port.
            # Only the wildcard certificate that all members share is valid for this name.
            - --peer-cert-allowed-hostname={{ .Release.Name }}-0.{{ $domain }}
            - --listen-client-urls=https://0.0.0.0:2379
            - --advertise-client-urls=https://$(POD_NAME).{{ $domain }}:2379
            - --cert-file=/etc/etcd/member/tls.crt
            - --key-file=/etc/etcd/member/tls.key
            - --trusted-ca-file=/etc/etcd/member/ca.crt
            - --client-cert-auth
            - --listen-metrics-urls=http://0.0.0.0:2381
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
            # For `kubectl exec POD -- etcdctl`.
            - { name: ETCDCTL_ENDPOINTS, value: "https://$(POD_NAME).{{ $domain }}:2379" }
            - { name: ETCDCTL_CACERT, value: /etc/etcd/member/ca.crt }
            - { name: ETCDCTL_CERT, value: /etc/etcd/root/tls.crt }
            - { name: ETCDCTL_KEY, value: /etc/etcd/root/tls.key }
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - { name: client, containerPort: 2379 }
            - { name: peer, containerPort: 2380 }
            - { name: metrics, containerPort: 2381 }
          # /livez also succeeds while the member loads its data, waits to join or has no quorum,
          # because a restart would not help in those states.
          startupProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 150
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          volumeMounts:
            - { name: data, mountPath: /var/lib/etcd }
            - { name: member-tls, mountPath: /etc/etcd/member, readOnly: true }
            - { name: root-tls, mountPath: /etc/etcd/root, readOnly: true }
            {{- if .Values.backup.existingClaim }}
            - { name: backups, mountPath: /var/backups/etcd }
            {{- end }}
      volumes:
        - name: member-tls
          secret: { secretName: {{ include "quorate.memberSecret" . | quote }}, defaultMode: 288 } # 0440
        - name: root-tls
          secret: { secretName: {{ include "quorate.rootSecret" . | quote }}, defaultMode: 288 }
        {{- with .Values.backup.existingClaim }}
        - name: backups
          persistentVolumeClaim: { claimName: {{ . | quote }} }
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        {{- include "quorate.volumeClaimSpec" . | nindent 8 }}
