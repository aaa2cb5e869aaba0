{{/* The data of the installed release's ConfigMap, as a JSON object. It is empty in `helm template`. */}}
{{- define "lockgate.installed" -}}
{{- (lookup "v1" "ConfigMap" .Release.Namespace (include "lockgate.name" .)).data | default dict | toJson -}}
{{- end -}}

{{/* Checks that involve several values. values.schema.json checks each by itself. */}}
{{- define "lockgate.validate" -}}
{{- $values := .Values -}}
{{- $first := include "lockgate.pools" . | fromJsonArray | first -}}
{{- $founders := int $values.cluster.founders -}}

{{- if $values.cluster.bootstrap -}}
{{- if gt $founders (int $first.replicas) -}}
{{- fail (printf "cluster.founders is %d, but %s.replicas is %d; lower cluster.founders for a new cluster, or set cluster.bootstrap=false to shrink a running one" $founders $first.key (int $first.replicas)) -}}
{{- end -}}
{{- if and (eq $first.name "controller") (lt $founders 2) -}}
{{- fail "cluster.founders is 1, but dedicated controllers are private nodes, which cannot create a cluster alone; use at least 2" -}}
{{- end -}}
{{- else if not (contains "," (include "lockgate.seeds" .)) -}}
{{- fail "cluster.bootstrap is false, but a single node has no other member to join; set cluster.bootstrap=true and cluster.founders=1" -}}
{{- end -}}

{{- if and (eq $values.metadata.backend "postgres") (not $values.metadata.postgres.secretName) -}}
{{- fail "metadata.backend is postgres; set metadata.postgres.secretName to a Secret with the database's URL" -}}
{{- end -}}
{{- range include "lockgate.pools" . | fromJsonArray -}}
{{- if and (not .persistent) (not (and .usesDatabase (eq .name "controller"))) -}}
{{- fail (printf "%s.storage.persistent is false, so restarts would lose data; only controllers with metadata.backend=postgres need no volume" .key) -}}
{{- end -}}
{{- end -}}

{{- if and ($values.objectStore).url (not $values.objectStore.keySecretName) -}}
{{- fail "objectStore.url is set, but backups are always encrypted; set objectStore.keySecretName to a Secret with the file of `lockgate backup key`" -}}
{{- end -}}

{{- if and (ne $values.service.type "ClusterIP") (not $values.service.advertise) -}}
{{- fail (printf "service.type is %s, but clients outside Kubernetes cannot reach the pods; set service.advertise to the host:port that they use" $values.service.type) -}}
{{- end -}}
{{- if and (eq $values.service.type "ClusterIP") $values.service.nodePort -}}
{{- fail (printf "service.nodePort is %d, but service.type is ClusterIP; use NodePort or LoadBalancer" (int $values.service.nodePort)) -}}
{{- end -}}
{{- if and $values.tls.client.requireClientCertificate (not $values.tls.client.secretName) -}}
{{- fail "tls.client.requireClientCertificate needs TLS; set tls.client.secretName" -}}
{{- end -}}
{{- if $values.podDisruptionBudget.rollingUpdates -}}
{{- if not $values.podDisruptionBudget.enabled -}}
{{- fail "podDisruptionBudget.rollingUpdates needs the budgets; set podDisruptionBudget.enabled" -}}
{{- end -}}
{{- if semverCompare "<1.30.0-0" .Capabilities.KubeVersion.Version -}}
{{- fail (printf "podDisruptionBudget.rollingUpdates needs Kubernetes 1.30 or later, not %s; use updateStrategy=OnDelete instead" .Capabilities.KubeVersion.Version) -}}
{{- end -}}
{{- end -}}
{{- if $values.metrics.podMonitor.enabled -}}
{{- if not (or $values.metrics.tokenSecretName $values.metrics.public) -}}
{{- fail "the PodMonitor's scrapes would get 401; set metrics.tokenSecretName or metrics.public" -}}
{{- end -}}
{{- if and $values.tls.admin.secretName (not $values.metrics.podMonitor.tlsConfig) -}}
{{- fail "the PodMonitor cannot verify the admin port's certificate; set ca and serverName in metrics.podMonitor.tlsConfig" -}}
{{- end -}}
{{- end -}}

{{- with include "lockgate.installed" . | fromJson -}}
{{- if ne .founderPool $first.name -}}
{{- fail (printf "controllers.replicas is %d, but the cluster was created %s dedicated controllers; switching would change the brokers' node ids, so install a new release instead" (int $values.controllers.replicas) (ternary "with" "without" (eq .founderPool "controller"))) -}}
{{- end -}}
{{- if and $values.cluster.bootstrap (ne .founders (toString $founders)) -}}
{{- fail (printf "cluster.founders is %d, but the installed release has %s; restore that value, or set cluster.bootstrap=false" $founders .founders) -}}
{{- end -}}
{{- end -}}
{{- end -}}
