{{/* Copies the nested map .from into the map .into, under dotted names. */}}
{{- define "lockgate.flatten" -}}
{{- range $name, $value := .from -}}
{{- if kindIs "map" $value -}}
{{- include "lockgate.flatten" (dict "from" $value "into" $.into "prefix" (printf "%s%s." $.prefix $name)) -}}
{{- else if not (kindIs "invalid" $value) -}}
{{- $_ := set $.into (print $.prefix $name) $value -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* A pool's lockgate.toml. Takes .root and .pool. Whatever differs between its pods is in their arguments. */}}
{{- define "lockgate.config" -}}
{{- $values := .root.Values -}}
{{- $settings := dict -}}
{{- include "lockgate.flatten" (dict "from" $values.settings "into" $settings "prefix" "") -}}
{{- include "lockgate.flatten" (dict "from" .pool.settings "into" $settings "prefix" "") -}}

{{- $managed := dict
  "^(data_dir|listen|admin\\.listen|peer\\.listen|node\\.id|print_admin_key|broker\\.peer_advertise)$" "remove it"
  "^(node\\.roles|broker\\.visibility)$" "use controllers.replicas and privateBrokers.replicas"
  "^cluster\\.(nodes|join|secret_file)$" "use the values under cluster"
  "^metadata\\.(backend|postgres_url|postgres_url_file)$" "use the values under metadata"
  "^object_store\\.(url|endpoint|region|key_file|cache_bytes)$" "use the values under objectStore"
  "^backup\\.(interval|cache_interval|retention)$" "use the values under backup"
  "^broker\\.advertise$" "use service.advertise"
  "^shards\\.count$" (printf "use %s.shards" .pool.key)
  "^listener\\.internal\\." "use the values under internalListener"
  "^(tls\\.|peer\\.tls\\.|admin\\.tls_).*_file$" "use the values under tls"
  "^admin\\.(token_file|public_metrics)$" "use the values under metrics"
-}}
{{- range $name, $_ := $settings -}}
{{- range $pattern, $remedy := $managed -}}
{{- if regexMatch $pattern $name }}{{ fail (printf "the chart manages the setting %s; %s" $name $remedy) }}{{ end -}}
{{- end -}}
{{- end -}}

{{- $_ := set $settings "shards.count" .pool.shards -}}
{{- $_ = set $settings "cluster.secret_file" "/etc/lockgate/cluster/secret" -}}
{{- if eq $values.metadata.backend "postgres" -}}
{{- $_ = set $settings "metadata.backend" "postgres" -}}
{{- end -}}
{{- if .pool.usesDatabase -}}
{{- $_ = set $settings "metadata.postgres_url_file" (print "/etc/lockgate/postgres/" $values.metadata.postgres.key) -}}
{{- end -}}
{{- /* An upgrade with --reuse-values from an older chart has neither map. */ -}}
{{- $store := $values.objectStore | default dict -}}
{{- $backup := $values.backup | default dict -}}
{{- range $name, $value := dict
  "object_store.url" $store.url
  "object_store.endpoint" $store.endpoint
  "object_store.region" $store.region
  "object_store.key_file" (and $store.keySecretName "/etc/lockgate/object-store/key")
  "object_store.cache_bytes" $store.cacheBytes
  "backup.interval" $backup.interval
  "backup.cache_interval" $backup.cacheInterval
  "backup.retention" $backup.retention
-}}
{{- if $value }}{{ $_ = set $settings $name $value }}{{ end -}}
{{- end -}}
{{- if $values.tls.client.secretName -}}
{{- $_ = set $settings "tls.cert_file" "/etc/lockgate/client-tls/tls.crt" -}}
{{- $_ = set $settings "tls.key_file" "/etc/lockgate/client-tls/tls.key" -}}
{{- end -}}
{{- if $values.tls.client.requireClientCertificate -}}
{{- $_ = set $settings "tls.client_ca_file" "/etc/lockgate/client-tls/ca.crt" -}}
{{- end -}}
{{- if $values.tls.peer.secretName -}}
{{- $_ = set $settings "peer.tls.cert_file" "/etc/lockgate/peer-tls/tls.crt" -}}
{{- $_ = set $settings "peer.tls.key_file" "/etc/lockgate/peer-tls/tls.key" -}}
{{- $_ = set $settings "peer.tls.ca_file" "/etc/lockgate/peer-tls/ca.crt" -}}
{{- end -}}
{{- if $values.tls.admin.secretName -}}
{{- $_ = set $settings "admin.tls_cert_file" "/etc/lockgate/admin-tls/tls.crt" -}}
{{- $_ = set $settings "admin.tls_key_file" "/etc/lockgate/admin-tls/tls.key" -}}
{{- end -}}
{{- if $values.metrics.tokenSecretName -}}
{{- $_ = set $settings "admin.token_file" "/etc/lockgate/metrics/token" -}}
{{- end -}}
{{- if $values.metrics.public -}}
{{- $_ = set $settings "admin.public_metrics" "on" -}}
{{- end -}}
{{- if $values.internalListener.enabled -}}
{{- $_ = set $settings "listener.internal.bind" (printf "%s:7402" (include "lockgate.wildcard" .root)) -}}
{{- $_ = set $settings "listener.internal.scope" "internal" -}}
{{- $_ = set $settings "listener.internal.tls" (ternary "auto" "off" $values.internalListener.tls) -}}
{{- end -}}

{{- range $name, $value := $settings }}
{{ $name }} = {{ toJson $value }}
{{- end -}}
{{- end -}}

{{/* The address on which a pod listens. */}}
{{- define "lockgate.wildcard" -}}
{{ ternary "[::]" "0.0.0.0" .Values.ipv6 }}
{{- end -}}
