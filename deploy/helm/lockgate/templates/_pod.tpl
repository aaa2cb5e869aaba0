{{/* A pool's pod template. Takes .root and .pool. */}}
{{- define "lockgate.pod" -}}
{{- $root := .root -}}
{{- $pool := .pool -}}
{{- $values := $root.Values -}}
{{- $secrets := include "lockgate.secrets" . | fromJson -}}
metadata:
  labels:
    {{- $own := dict "app.kubernetes.io/component" $pool.component "lockgate/pool" $pool.name }}
    {{- merge $own (include "lockgate.selector" $root | fromYaml) $values.podLabels | toYaml | nindent 4 }}
  annotations:
    {{- $checksum := dict "checksum/config" (include "lockgate.config" . | sha256sum) }}
    {{- merge $checksum $values.podAnnotations | toYaml | nindent 4 }}
spec:
  automountServiceAccountToken: false
  enableServiceLinks: false
  terminationGracePeriodSeconds: {{ int $values.terminationGracePeriodSeconds }}
  securityContext:
    {{- toYaml $values.podSecurityContext | nindent 4 }}
  {{- with $values.serviceAccountName }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  {{- with $values.image.pullSecrets }}
  imagePullSecrets:
    {{- range . }}
    - name: {{ quote . }}
    {{- end }}
  {{- end }}
  {{- include "lockgate.scheduling" . | nindent 2 }}
  containers:
    - {{ include "lockgate.container" . | indent 6 | trim }}
  volumes:
    {{- if not $pool.persistent }}
    - name: data
      emptyDir: { sizeLimit: {{ quote $pool.storage.size }} }
    {{- end }}
    - name: config
      configMap:
        name: {{ include "lockgate.name" $root }}
        items:
          - { key: {{ $pool.name }}.toml, path: lockgate.toml }
    {{- range $key, $secret := $secrets }}
    - name: {{ $key }}
      secret:
        secretName: {{ quote $secret.name }}
        defaultMode: 288 # 0440
        items:
          {{- range $secret.keys }}
          - { key: {{ quote . }}, path: {{ quote . }} }
          {{- end }}
    {{- end }}
    {{- with $values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end -}}

{{- define "lockgate.container" -}}
{{- $root := .root -}}
{{- $pool := .pool -}}
{{- $values := $root.Values -}}
{{- $host := printf "$(POD_NAME).%s" (include "lockgate.domain" $root) -}}
{{- $wildcard := include "lockgate.wildcard" $root -}}
{{- $scheme := ternary "HTTP" "HTTPS" (empty $values.tls.admin.secretName) -}}
name: lockgate
image: {{ printf "%s:%s" $values.image.repository ($values.image.tag | default $root.Chart.AppVersion) | quote }}
imagePullPolicy: {{ $values.image.pullPolicy }}
args:
  - server
  - --config=/etc/lockgate/config/lockgate.toml
  - --data-dir=/var/lib/lockgate/data
  - --node-id=$(POD_INDEX)
  - --roles={{ $pool.roles }}
  - --visibility={{ $pool.visibility }}
  - --listen={{ $wildcard }}:7400
  - --peer-listen={{ $wildcard }}:7401
  - --admin={{ $wildcard }}:7480
  - --peer-advertise={{ $host }}:7401
  {{- if eq $pool.visibility "public" }}
  - --advertise={{ $values.service.advertise | default (printf "%s:7400" $host) }}
  {{- end }}
  {{- if $values.cluster.bootstrap }}
  {{- /* With the flag, the listed nodes are founders and the others join them. The variable below always joins. */}}
  - --join={{ include "lockgate.seeds" $root }}
  {{- end }}
env:
  - name: POD_NAME
    valueFrom:
      fieldRef: { fieldPath: metadata.name }
  - name: POD_INDEX
    valueFrom:
      fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" }
  {{- /* Not in the configuration file, where an older image would reject it. */}}
  - name: LOCKGATE_PRINT_ADMIN_KEY
    value: "off"
  {{- if not $values.cluster.bootstrap }}
  - name: LOCKGATE_CLUSTER_JOIN
    value: {{ include "lockgate.seeds" $root }}
  {{- end }}
  {{- with $values.zoneLabel }}
  - name: LOCKGATE_NODE_ZONE
    valueFrom:
      fieldRef: { fieldPath: "metadata.labels['{{ . }}']" }
  {{- end }}
  {{- if $values.internalListener.enabled }}
  - name: LOCKGATE_LISTENER_INTERNAL_ADVERTISE
    value: {{ $host }}:7402
  {{- end }}
  {{- with $values.extraEnv }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with ($values.objectStore).credentialsSecretName }}
envFrom:
  - secretRef: { name: {{ quote . }} }
{{- end }}
ports:
  - { name: client, containerPort: 7400 }
  - { name: peer, containerPort: 7401 }
  {{- if $values.internalListener.enabled }}
  - { name: internal, containerPort: 7402 }
  {{- end }}
  - { name: admin, containerPort: 7480 }
startupProbe:
  httpGet: { path: /v1/system/starting, port: admin, scheme: {{ $scheme }} }
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: {{ div $values.startupTimeoutSeconds 2 }}
livenessProbe:
  httpGet: { path: /v1/system/live, port: admin, scheme: {{ $scheme }} }
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: { path: /v1/system/ready, port: admin, scheme: {{ $scheme }} }
  periodSeconds: 2
  timeoutSeconds: 3
  failureThreshold: 2
resources:
  {{- toYaml $pool.resources | nindent 2 }}
securityContext:
  {{- toYaml $values.securityContext | nindent 2 }}
terminationMessagePolicy: FallbackToLogsOnError
volumeMounts:
  - { name: data, mountPath: /var/lib/lockgate }
  - { name: config, mountPath: /etc/lockgate/config, readOnly: true }
  {{- range $key, $_ := include "lockgate.secrets" . | fromJson }}
  - { name: {{ $key }}, mountPath: /etc/lockgate/{{ $key }}, readOnly: true }
  {{- end }}
  {{- with $values.extraVolumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end -}}

{{/* Public and private brokers replicate the same partitions, so they are spread as one set. */}}
{{- define "lockgate.scheduling" -}}
{{- $values := .root.Values -}}
{{- $labels := set (include "lockgate.selector" .root | fromYaml) "app.kubernetes.io/component" .pool.component -}}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $labels) -}}
affinity:
  podAntiAffinity:
    {{- if eq $values.antiAffinity "required" }}
    requiredDuringSchedulingIgnoredDuringExecution:
      {{- list $term | toYaml | nindent 6 }}
    {{- else }}
    preferredDuringSchedulingIgnoredDuringExecution:
      {{- list (dict "weight" 100 "podAffinityTerm" $term) | toYaml | nindent 6 }}
    {{- end }}
{{- with $values.zoneLabel }}
topologySpreadConstraints:
  - topologyKey: {{ quote . }}
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels:
        {{- toYaml $labels | nindent 8 }}
{{- end }}
{{- with $values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .pool.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .pool.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}
