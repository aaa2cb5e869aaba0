{{/* Checks an upgrade against the pods that are running. `helm template` sees none, and so checks nothing. */}}
{{- define "lockgate.validateUpgrade" -}}
{{- if .Release.IsUpgrade -}}
{{- $installed := include "lockgate.installedNodes" . | fromJson -}}
{{- $wanted := dict -}}
{{- $pools := include "lockgate.pools" . | fromJsonArray -}}
{{- range $pool := $pools -}}
{{- range until (int $pool.replicas) -}}
{{- $_ := set $wanted (printf "%s-%s-%d" (include "lockgate.name" $) $pool.name (add $pool.firstId .)) true -}}
{{- end -}}
{{- end -}}
{{- $kept := list -}}
{{- $deleted := list -}}
{{- range $name, $node := $installed.nodes -}}
{{- if hasKey $wanted $name }}{{ $kept = append $kept $node }}{{ else }}{{ $deleted = append $deleted $node }}{{ end -}}
{{- end -}}
{{- if and $deleted (not $kept) -}}
{{- fail (printf "the name prefix is %s, but the installed release has the pod %s; renaming would replace every node with an empty one, so restore fullnameOverride" (include "lockgate.name" .) (first $deleted).name) -}}
{{- end -}}
{{- include "lockgate.validateShrink" (dict "root" . "deleted" $deleted) -}}
{{- range $pool := $pools -}}
{{- $checksum := include "lockgate.rolloutChecksum" (dict "root" $ "pool" $pool) -}}
{{- if and (eq $pool.updateStrategy "RollingUpdate") (ne $checksum (get $installed.checksums $pool.name)) -}}
{{- include "lockgate.validateRollout" (dict "pool" $pool "nodes" $kept) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Changes when a pool's pods may be restarted. Takes .root and .pool. */}}
{{- define "lockgate.rolloutChecksum" -}}
{{ print .pool.updateStrategy (include "lockgate.pod" .) | sha256sum }}
{{- end -}}

{{/*
A JSON object with the installed release's nodes by pod name, and its rollout checksums by pool. A StatefulSet can lack
a pod for a moment, and pods lack their StatefulSet while their volumes are expanded, so both are consulted.
*/}}
{{- define "lockgate.installedNodes" -}}
{{- $selector := include "lockgate.selector" . | fromYaml -}}
{{- $nodes := dict -}}
{{- $checksums := dict -}}
{{- range $set := (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items -}}
{{- $labels := $set.spec.template.metadata.labels -}}
{{- if and (hasKey $labels "lockgate/pool") (deepEqual $selector (pick $labels "app.kubernetes.io/name" "app.kubernetes.io/instance")) -}}
{{- $_ := set $checksums (get $labels "lockgate/pool") (dig "metadata" "annotations" "checksum/rollout" "" $set) -}}
{{- range until (int $set.spec.replicas) -}}
{{- $id := add (dig "spec" "ordinals" "start" 0 $set) . -}}
{{- $name := printf "%s-%d" $set.metadata.name $id -}}
{{- $_ := set $nodes $name (dict "name" $name "id" $id "labels" $labels "isReady" false) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range $pod := (lookup "v1" "Pod" .Release.Namespace "").items -}}
{{- $labels := $pod.metadata.labels | default dict -}}
{{- $isOwn := and (hasKey $labels "lockgate/pool") (deepEqual $selector (pick $labels "app.kubernetes.io/name" "app.kubernetes.io/instance")) -}}
{{- $id := get $labels "apps.kubernetes.io/pod-index" | int -}}
{{- if and $isOwn $id (not $pod.metadata.deletionTimestamp) -}}
{{- $node := dict "name" $pod.metadata.name "id" $id "labels" $labels "isReady" false -}}
{{- range dig "status" "conditions" list $pod -}}
{{- if and (eq .type "Ready") (eq .status "True") }}{{ $_ := set $node "isReady" true }}{{ end -}}
{{- end -}}
{{- $_ := set $nodes $pod.metadata.name $node -}}
{{- end -}}
{{- end -}}
{{- toJson (dict "nodes" $nodes "checksums" $checksums) -}}
{{- end -}}

{{/*
Takes .root and .deleted, the nodes whose pods the upgrade deletes. The chart cannot see the cluster's membership. The
pod of a removed node is never ready, so a single such pod may go; any others must be listed as removed.
*/}}
{{- define "lockgate.validateShrink" -}}
{{- $removed := list -}}
{{- range .root.Values.cluster.removedNodes }}{{ $removed = append $removed (int .) }}{{ end -}}
{{- $names := list -}}
{{- $ids := list -}}
{{- $isAnyReady := false -}}
{{- range .deleted -}}
{{- if not (has (int .id) $removed) -}}
{{- $names = append $names .name -}}
{{- $ids = append $ids (int .id) -}}
{{- $isAnyReady = or $isAnyReady .isReady -}}
{{- end -}}
{{- end -}}
{{- if or $isAnyReady (gt (len $names) 1) -}}
{{- fail (printf "this upgrade would delete %s, which may still hold replicas or vote; if that is unintended, repeat the installed values (see `helm get values %s`); to shrink the cluster, run `lockgate node remove N --wait` for each node, and then set cluster.removedNodes={%s}" (join ", " $names) .root.Release.Name (concat $removed $ids | join ",")) -}}
{{- end -}}
{{- end -}}

{{/*
Takes .pool, whose pods the upgrade restarts, and .nodes. With podManagementPolicy Parallel, the StatefulSet controller
restarts pods from the highest ordinal down, and waits only for those that it has passed.
*/}}
{{- define "lockgate.validateRollout" -}}
{{- $pool := .pool -}}
{{- $highest := dict "id" 0 -}}
{{- range .nodes -}}
{{- if and .isReady (eq (get .labels "lockgate/pool") $pool.name) (gt (int .id) (int $highest.id)) }}{{ $highest = . }}{{ end -}}
{{- end -}}
{{- range .nodes -}}
{{- $isAwaited := and (eq (get .labels "lockgate/pool") $pool.name) (gt (int .id) (int $highest.id)) -}}
{{- if and $highest.name (not .isReady) (not $isAwaited) (eq (get .labels "app.kubernetes.io/component") $pool.component) -}}
{{- fail (printf "this upgrade would restart %s while %s is not ready; wait until it is, or set %s.updateStrategy=OnDelete and restart the pods yourself, starting with that one" $highest.name .name $pool.key) -}}
{{- end -}}
{{- end -}}
{{- end -}}
