# Load-balances clients over the members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "quorate.selectorLabels" . | nindent 4 }}
  ports:
    - { name: client, port: 2379, targetPort: client }
---
# Gives each member a stable DNS name, and the init Job a name in the same domain.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.fullname" . }}-headless
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
    app.kubernetes.io/component: member
spec:
  clusterIP: None
  # Members must resolve each other's names before they can become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "quorate.releaseLabels" . | nindent 4 }}
  ports:
    - { name: client, port: 2379, targetPort: client }
    - { name: peer, port: 2380, targetPort: peer }
    - { name: metrics, port: 2381, targetPort: metrics }
