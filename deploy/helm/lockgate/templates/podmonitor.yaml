{{- $monitor := .Values.metrics.podMonitor -}}
{{- if $monitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "lockgate.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- merge (include "lockgate.labels" . | fromYaml) $monitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "lockgate.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      path: /metrics
      interval: {{ $monitor.interval }}
      {{- if .Values.tls.admin.secretName }}
      scheme: https
      tlsConfig:
        {{- toYaml $monitor.tlsConfig | nindent 8 }}
      {{- end }}
      {{- with .Values.metrics.tokenSecretName }}
      authorization:
        credentials: { name: {{ quote . }}, key: token }
      {{- end }}
      # A pod keeps its name across restarts, but not its address.
      relabelings:
        - { action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }
{{- end }}
