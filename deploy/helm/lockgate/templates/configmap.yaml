{{- include "lockgate.validate" . -}}
{{- include "lockgate.validateUpgrade" . -}}
{{- $pools := include "lockgate.pools" . | fromJsonArray -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "lockgate.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "lockgate.labels" . | nindent 4 }}
data:
  {{- /* The next upgrade is checked against these. */}}
  founderPool: {{ (first $pools).name }}
  founders: {{ (include "lockgate.installed" . | fromJson).founders | default .Values.cluster.founders | quote }}
  {{- range $pools }}
  {{ .name }}.toml: |
    {{- include "lockgate.config" (dict "root" $ "pool" .) | trim | nindent 4 }}
  {{- end }}
