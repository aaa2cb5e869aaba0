{{- if .Values.networkPolicy.enabled -}}
{{- $policy := .Values.networkPolicy -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "lockgate.name" . }}-nodes
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "lockgate.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "lockgate.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 7401 }]
      from:
        - podSelector:
            matchLabels:
              {{- include "lockgate.selector" . | nindent 14 }}
    - ports: [{ port: 7480 }]
      from: {{ toJson $policy.adminFrom }}
    {{- if .Values.internalListener.enabled }}
    - ports: [{ port: 7402 }]
      from: {{ toJson $policy.internalFrom }}
    {{- end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "lockgate.name" . }}-clients
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "lockgate.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "lockgate.publicSelector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 7400 }]
      from: {{ toJson $policy.clientFrom }}
{{- end }}
