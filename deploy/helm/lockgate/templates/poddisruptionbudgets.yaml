{{- if .Values.podDisruptionBudget.enabled }}
{{- range include "lockgate.components" . | fromJsonArray }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "lockgate.name" $ }}-{{ . }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "lockgate.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "lockgate.selector" $ | nindent 6 }}
      app.kubernetes.io/component: {{ . }}
{{- end }}
{{- end }}
