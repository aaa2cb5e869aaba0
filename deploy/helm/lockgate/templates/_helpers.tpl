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
{{- $pools = append $pools (merge . $values) -}}
{{- end -}}
{{- end -}}
{{- toJson $pools -}}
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

{{/* The Secrets of a pod, as a JSON object. Each is mounted at /etc/lockgate/KEY. */}}
{{- define "lockgate.secrets" -}}
{{- $all := dict
  "cluster" (.Values.cluster.secretName | default (printf "%s-cluster" (include "lockgate.name" .)))
  "metrics" .Values.metrics.tokenSecretName
  "client-tls" .Values.tls.client.secretName
  "peer-tls" .Values.tls.peer.secretName
  "admin-tls" .Values.tls.admin.secretName
-}}
{{- range $key, $name := $all -}}
{{- if not $name }}{{ $_ := unset $all $key }}{{ end -}}
{{- end -}}
{{- toJson $all -}}
{{- end -}}
