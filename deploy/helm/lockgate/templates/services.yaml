{{- $name := include "lockgate.name" . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "lockgate.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  selector:
    {{- include "lockgate.publicSelector" . | nindent 4 }}
  ports:
    - name: client
      port: {{ int .Values.service.port }}
      targetPort: client
      {{- with .Values.service.nodePort }}
      nodePort: {{ int . }}
      {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "lockgate.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Nodes must find each other before they can become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "lockgate.selector" . | nindent 4 }}
  ports:
    - { name: peer, port: 7401, targetPort: peer }
---
# Separate from the client Service, so that a load balancer does not expose the admin port.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-admin
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "lockgate.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "lockgate.publicSelector" . | nindent 4 }}
  ports:
    - { name: admin, port: 7480, targetPort: admin }
{{- if .Values.internalListener.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-internal
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "lockgate.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "lockgate.selector" . | nindent 4 }}
    app.kubernetes.io/component: broker
  ports:
    - { name: internal, port: 7402, targetPort: internal }
{{- end }}
