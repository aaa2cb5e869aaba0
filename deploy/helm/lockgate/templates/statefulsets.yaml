{{- $name := include "lockgate.name" . }}
{{- range $pool := include "lockgate.pools" . | fromJsonArray }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-{{ .name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "lockgate.labels" $ | nindent 4 }}
    app.kubernetes.io/component: {{ .component }}
  annotations:
    checksum/rollout: {{ include "lockgate.rolloutChecksum" (dict "root" $ "pool" $pool) | quote }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ int .replicas }}
  # A pod's ordinal is its node id.
  ordinals:
    start: {{ int .firstId }}
  # No founder is ready until all have started, and a pod that is down must not keep others from being recreated.
  podManagementPolicy: Parallel
  {{- /* An upgrade with --reuse-values from an older chart lacks the value. */}}
  minReadySeconds: {{ hasKey $.Values "minReadySeconds" | ternary $.Values.minReadySeconds 35 | int }}
  updateStrategy:
    type: {{ .updateStrategy }}
  selector:
    matchLabels:
      {{- include "lockgate.selector" $ | nindent 6 }}
      lockgate/pool: {{ .name }}
  template:
    {{- include "lockgate.pod" (dict "root" $ "pool" $pool) | nindent 4 }}
  {{- if .persistent }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .storage.size }}
  {{- end }}
{{- end }}
