{{/* The prefix of resource names. With "-controller" it fits the 52 characters of a StatefulSet's name. */}}
{{- define "lockgate.name" -}}
{{- $name := ternary .Release.Name (printf "%s-lockgate" .Release.Name) (contains "lockgate" .Release.Name) -}}
{{- $name = .Values.fullnameOverride | default $name -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,39}[a-z0-9])?$" $name) -}}
{{- fail (printf "the name prefix %q must start with a letter and have at most 41 lowercase letters, digits and hyphens; change the release name or set fullnameOverride" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/* The DNS domain of the pods. */}}
{{- define "lockgate.domain" -}}
{{ include "lockgate.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "lockgate.selector" -}}
app.kubernetes.io/name: lockgate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "lockgate.labels" -}}
{{ include "lockgate.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{- define "lockgate.publicSelector" -}}
{{ include "lockgate.selector" . }}
lockgate/pool: broker
{{- end -}}

{{/* The pools that have pods, as a JSON array. Each is a StatefulSet, and the first one has the founders. */}}
{{- define "lockgate.pools" -}}
{{- $dedicated := gt (int .Values.controllers.replicas) 0 -}}
{{- $roles := ternary "broker" "controller,broker" $dedicated -}}
{{- $pools := list -}}
{{- range list
  (dict "name" "controller" "key" "controllers" "component" "controller" "roles" "controller" "visibility" "private" "firstId" 1)
  (dict "name" "broker" "key" "brokers" "component" "broker" "roles" $roles "visibility" "public" "firstId" (ternary 101 1 $dedicated))
  (dict "name" "private" "key" "privateBrokers" "component" "broker" "roles" $roles "visibility" "private" "firstId" 1001)
-}}
{{- $values := get $.Values .key -}}
{{- if gt (int $values.replicas) 0 -}}
{{- $_ := set . "persistent" (dig "storage" "persistent" true $values) -}}
{{- $_ = set . "usesDatabase" (and (eq $.Values.metadata.backend "postgres") (contains "controller" .roles)) -}}
{{- $pools = append $pools (merge . $values) -}}
{{- end -}}
{{- end -}}
{{- toJson $pools -}}
{{- end -}}

{{/* The components with a disruption budget. Public and private brokers replicate the same partitions, and share one. */}}
{{- define "lockgate.components" -}}
{{- ternary (list "broker" "controller") (list "broker") (gt (int .Values.controllers.replicas) 0) | toJson -}}
{{- end -}}

{{/*
The peer addresses that a node starts with: the founders or, after bootstrap, the first three pods of each pool.
Scaling beyond those leaves the list unchanged, and so restarts no pod.
*/}}
{{- define "lockgate.seeds" -}}
{{- $pools := include "lockgate.pools" . | fromJsonArray -}}
{{- $addresses := list -}}
{{- range $pool := ternary (slice $pools 0 1) $pools .Values.cluster.bootstrap -}}
{{- range until (int (ternary $.Values.cluster.founders (min 3 $pool.replicas) $.Values.cluster.bootstrap)) -}}
{{- $pod := printf "%s-%s-%d" (include "lockgate.name" $) $pool.name (add $pool.firstId .) -}}
{{- $addresses = append $addresses (printf "%s.%s:7401" $pod (include "lockgate.domain" $)) -}}
{{- end -}}
{{- end -}}
{{- join "," $addresses -}}
{{- end -}}

{{- define "lockgate.clusterSecret" -}}
{{ .Values.cluster.secretName | default (printf "%s-cluster" (include "lockgate.name" .)) }}
{{- end -}}

{{/*
The Secrets of a pool's pods, as a JSON object. Takes .root and .pool. Each is mounted at /etc/lockgate/NAME, with only
the listed keys: a database's Secrets can also hold its CA's private key.
*/}}
{{- define "lockgate.secrets" -}}
{{- $values := .root.Values -}}
{{- $pair := list "tls.crt" "tls.key" -}}
{{- $withCa := append $pair "ca.crt" -}}
{{- $all := dict
  "cluster" (dict "name" (include "lockgate.clusterSecret" .root) "keys" (list "secret"))
  "metrics" (dict "name" $values.metrics.tokenSecretName "keys" (list "token"))
  "object-store" (dict "name" ($values.objectStore).keySecretName "keys" (list "key"))
  "client-tls" (dict "name" $values.tls.client.secretName "keys" (ternary $withCa $pair $values.tls.client.requireClientCertificate))
  "peer-tls" (dict "name" $values.tls.peer.secretName "keys" $withCa)
  "admin-tls" (dict "name" $values.tls.admin.secretName "keys" $pair)
-}}
{{- if .pool.usesDatabase -}}
{{- $postgres := $values.metadata.postgres -}}
{{- $_ := set $all "postgres" (dict "name" $postgres.secretName "keys" (list $postgres.key)) -}}
{{- $_ = set $all "postgres-ca" (dict "name" $postgres.caSecretName "keys" (list "ca.crt")) -}}
{{- $_ = set $all "postgres-client" (dict "name" $postgres.clientSecretName "keys" $pair) -}}
{{- end -}}
{{- range $volume, $secret := $all -}}
{{- if not $secret.name }}{{ $_ := unset $all $volume }}{{ end -}}
{{- end -}}
{{- toJson $all -}}
{{- end -}}
