{{- if .Values.podDisruptionBudget.enabled }}
{{- /* Public and private brokers replicate the same partitions, so they share one budget. */}}
{{- range ternary (list "broker" "controller") (list "broker") (gt (int .Values.controllers.replicas) 0) }}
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
