"""The chart's manifests, and its errors for bad values."""

import json
import tomllib

import kubernetes_validate
import pytest
import yaml
from launcher import BINARY

from support import chart, image
from support.chart import pods, render, selected
from support.layouts import BACKUP, DISKLESS, EVERY_OPTION, LAYOUTS, OBJECT_STORE, SEPARATE
from support.tools import run

PUBLIC = {"lockgate-broker-101"}
PRIVATE = {"lockgate-private-1001", "lockgate-private-1002"}
CONTROLLERS = {"lockgate-controller-1", "lockgate-controller-2", "lockgate-controller-3"}


@pytest.mark.parametrize("values", LAYOUTS.values(), ids=LAYOUTS)
def test_lint_and_the_kubernetes_schemas_accept_the_layout(values, tmp_path):
    (tmp_path / "values.json").write_text(json.dumps(values))
    version = chart.OLDEST_KUBERNETES
    run("helm", "lint", "--strict", "--kube-version", version, "--values", tmp_path / "values.json", chart.CHART)
    for manifests in render(values).values():
        for manifest in manifests.values():
            kubernetes_validate.validate(manifest, version, strict=True)


def test_the_chart_has_the_version_of_the_binary():
    release = run(BINARY, "--version").split()[1].partition("+")[0]
    assert yaml.safe_load((chart.CHART / "Chart.yaml").read_text())["appVersion"] == release


def test_services_budgets_and_policies_select_the_right_pods():
    manifests = render({**SEPARATE, "internalListener": {"enabled": True}, "networkPolicy": {"enabled": True}})

    def selections(kind, selector):
        return {name: selected(selector(one["spec"]), manifests) for name, one in manifests[kind].items()}

    assert selections("Service", lambda spec: spec["selector"]) == {
        "lockgate": PUBLIC,
        "lockgate-admin": PUBLIC,
        "lockgate-internal": PUBLIC | PRIVATE,
        "lockgate-nodes": PUBLIC | PRIVATE | CONTROLLERS,
    }
    assert selections("StatefulSet", lambda spec: spec["selector"]["matchLabels"]) == {
        "lockgate-broker": PUBLIC,
        "lockgate-private": PRIVATE,
        "lockgate-controller": CONTROLLERS,
    }
    assert selections("PodDisruptionBudget", lambda spec: spec["selector"]["matchLabels"]) == {
        "lockgate-broker": PUBLIC | PRIVATE,
        "lockgate-controller": CONTROLLERS,
    }
    assert selections("NetworkPolicy", lambda spec: spec["podSelector"]["matchLabels"]) == {
        "lockgate-clients": PUBLIC,
        "lockgate-nodes": PUBLIC | PRIVATE | CONTROLLERS,
    }
    ports = {
        name: {port["port"] for rule in policy["spec"]["ingress"] for port in rule["ports"]}
        for name, policy in manifests["NetworkPolicy"].items()
    }
    assert ports == {"lockgate-clients": {7400}, "lockgate-nodes": {7401, 7402, 7480}}
    exposed = [one["spec"]["ports"] for one in manifests["Service"].values() if one["spec"].get("type")]
    assert exposed == [[{"name": "client", "port": 9400, "targetPort": "client"}]]


def test_brokers_never_share_a_machine_or_restart_together():
    manifests = render(SEPARATE)
    for name, pod in pods(manifests).items():
        (term,) = pod["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
        expected = CONTROLLERS if name in CONTROLLERS else PUBLIC | PRIVATE
        assert selected(term["labelSelector"]["matchLabels"], manifests) == expected
    sets = manifests["StatefulSet"]
    rolling = {name for name, one in sets.items() if one["spec"]["updateStrategy"]["type"] == "RollingUpdate"}
    assert rolling == {"lockgate-broker", "lockgate-controller"}
    assert {one["spec"]["podManagementPolicy"] for one in sets.values()} == {"Parallel"}


def test_pods_are_unprivileged():
    for pod in pods(render(SEPARATE)).values():
        context, (container,) = pod["spec"]["securityContext"], pod["spec"]["containers"]
        assert context["runAsNonRoot"]
        assert (context["runAsUser"], context["runAsGroup"]) == image.USER
        assert not pod["spec"]["automountServiceAccountToken"]
        assert container["securityContext"] == {
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"]},
        }


@pytest.mark.parametrize("bootstrap", [True, False])
def test_a_setting_restarts_its_pool_and_scaling_restarts_nothing(bootstrap):
    def templates(brokers):
        manifests = render({**SEPARATE, "cluster": {"bootstrap": bootstrap}, "brokers": brokers})
        return {name: one["spec"]["template"] for name, one in manifests["StatefulSet"].items()}

    before, changed = templates({"replicas": 3}), templates({"replicas": 3, "settings": {"log.level": "debug"}})
    assert templates({"replicas": 9}) == before
    assert [name for name in before if before[name] != changed[name]] == ["lockgate-broker"]


def test_another_cluster_secret_restarts_every_pool() -> None:
    for one in render({**SEPARATE, "cluster": {"secretName": "rotating"}})["StatefulSet"].values():
        volumes = {volume["name"]: volume for volume in one["spec"]["template"]["spec"]["volumes"]}
        assert volumes["cluster"]["secret"]["secretName"] == "rotating"


def test_settings_keep_their_values_in_nested_and_dotted_form():
    text = 'note=a "b"\n{{ c }} <d>'
    settings = {"log": {"level": "warn"}, "journal.max_bytes": 4294967296, "node.labels": text, "scrub.every": None}
    brokers = {"settings": {"log.level": "debug", "oidc.trusted_hosts": ["a:1", "b:2"], "metrics.per_topic": True}}
    config = render({"settings": settings, "brokers": brokers})["ConfigMap"]["lockgate"]["data"]["broker.toml"]
    assert tomllib.loads(config) == {
        "cluster": {"secret_file": "/etc/lockgate/cluster/secret"},
        "journal": {"max_bytes": 4294967296},
        "log": {"level": "debug"},
        "metrics": {"per_topic": True},
        "node": {"labels": text},
        "oidc": {"trusted_hosts": ["a:1", "b:2"]},
        "shards": {"count": 2},
    }


def test_the_pod_monitor_scrapes_every_node_with_the_token():
    monitor = {"enabled": True, "labels": {"release": "monitoring"}, "tlsConfig": {"serverName": "lockgate"}}
    manifests = render({**EVERY_OPTION, "metrics": {"tokenSecretName": "scrape", "podMonitor": monitor}})
    monitor = manifests["PodMonitor"]["lockgate"]
    (endpoint,) = monitor["spec"]["podMetricsEndpoints"]
    assert monitor["metadata"]["labels"]["release"] == "monitoring"
    assert selected(monitor["spec"]["selector"]["matchLabels"], manifests) == pods(manifests).keys()
    assert (endpoint["port"], endpoint["scheme"]) == ("admin", "https")
    assert endpoint["tlsConfig"] == {"serverName": "lockgate"}
    assert endpoint["authorization"] == {"credentials": {"name": "scrape", "key": "token"}}


def test_only_controllers_get_the_database_url_and_only_brokers_a_claim():
    for name, pod in pods(render(DISKLESS)).items():
        volumes = pod["spec"]["volumes"]
        assert any(volume["name"] == "postgres" for volume in volumes) == (name in CONTROLLERS)
        assert any("persistentVolumeClaim" in volume for volume in volumes) == (name not in CONTROLLERS)


def test_only_controllers_get_the_databases_client_certificate() -> None:
    metadata = {"backend": "postgres", "postgres": {"secretName": "database", "clientSecretName": "database-client"}}
    for name, pod in pods(render({**DISKLESS, "metadata": metadata})).items():
        paths = [mount["mountPath"] for mount in pod["spec"]["containers"][0]["volumeMounts"]]
        assert ("/etc/lockgate/postgres-client" in paths) == (name in CONTROLLERS)


def test_every_node_gets_the_object_store_with_its_key_and_credentials():
    manifests = render({**SEPARATE, "objectStore": OBJECT_STORE, "backup": BACKUP})
    for pod in pods(manifests).values():
        pool, (container,) = pod["metadata"]["labels"]["lockgate/pool"], pod["spec"]["containers"]
        config = tomllib.loads(manifests["ConfigMap"]["lockgate"]["data"][f"{pool}.toml"])
        assert config["backup"] == {"interval": "30s", "cache_interval": "1h30m", "retention": "30d"}
        assert config["object_store"] == {
            "url": "s3://backups/lockgate",
            "endpoint": "http://store.example:9000",
            "region": "eu-west-1",
            "key_file": "/etc/lockgate/object-store/key",
            "cache_bytes": "64MiB",
        }
        (secret,) = [volume["secret"] for volume in pod["spec"]["volumes"] if volume["name"] == "object-store"]
        assert (secret["secretName"], secret["items"]) == ("backup-key", [{"key": "key", "path": "key"}])
        assert "/etc/lockgate/object-store" in [mount["mountPath"] for mount in container["volumeMounts"]]
        assert container["envFrom"] == [{"secretRef": {"name": "store"}}]


def test_a_restore_with_a_workload_identity_needs_no_url_and_no_credentials():
    manifests = render({"objectStore": {"keySecretName": "backup-key"}, "serviceAccountName": "restorer"})
    config = tomllib.loads(manifests["ConfigMap"]["lockgate"]["data"]["broker.toml"])
    assert config["object_store"] == {"key_file": "/etc/lockgate/object-store/key"}
    for pod in pods(manifests).values():
        assert pod["spec"]["serviceAccountName"] == "restorer"
        assert "envFrom" not in pod["spec"]["containers"][0]


def test_the_values_of_a_chart_without_backups_still_render():
    assert render({"objectStore": None, "backup": None}) == render({})


def test_the_longest_name_fits_a_stateful_set():
    assert max(map(len, render(SEPARATE, "a" * 32)["StatefulSet"])) == 52
    assert "at most 41" in chart.template(SEPARATE, "a" * 33).stderr


def test_kubernetes_without_the_pod_index_label_is_rejected():
    assert ">=1.28" in chart.template({}, version="1.27.9").stderr


@pytest.mark.parametrize(
    ("values", "seconds"), [({}, 35), ({"minReadySeconds": None}, 35), ({"minReadySeconds": 0}, 0)]
)
def test_a_rollout_waits_for_dns_caches_by_default(values, seconds):
    assert chart.render(values)["StatefulSet"]["lockgate-broker"]["spec"]["minReadySeconds"] == seconds


MONITOR = {"podMonitor": {"enabled": True}}
BAD_VALUES = [
    ({"replicas": 3}, "replicas"),
    ({"brokers": {"replica": 3}}, "replica"),
    ({"brokers": {"replicas": 0}}, "replicas"),
    ({"brokers": {"replicas": 901}}, "900"),
    ({"brokers": {"storage": {"size": "20GB"}}}, "size"),
    ({"cluster": {"founders": 8}}, "founders"),
    ({"service": {"advertise": "lockgate.example"}}, "advertise"),
    ({"settings": {"log": {"level = 1\nx": 1}}}, "pattern"),
    ({"brokers": {"replicas": 2}}, "cluster.founders is 3, but brokers.replicas is 2"),
    ({"controllers": {"replicas": 2}}, "cluster.founders is 3, but controllers.replicas is 2"),
    ({"controllers": {"replicas": 1}, "cluster": {"founders": 1}}, "use at least 2"),
    ({"brokers": {"replicas": 1}, "cluster": {"bootstrap": False}}, "no other member to join"),
    ({"service": {"type": "LoadBalancer"}}, "set service.advertise"),
    ({"service": {"nodePort": 30400}}, "service.type is ClusterIP"),
    ({"tls": {"client": {"requireClientCertificate": True}}}, "set tls.client.secretName"),
    ({"metrics": MONITOR}, "set metrics.tokenSecretName or metrics.public"),
    ({"metrics": {**MONITOR, "public": True}, "tls": {"admin": {"secretName": "a"}}}, "podMonitor.tlsConfig"),
    ({"settings": {"shards": {"count": 4}}}, "use brokers.shards"),
    ({"brokers": {"settings": {"broker.advertise": "a:1"}}}, "use service.advertise"),
    ({"metadata": {"backend": "etcd"}}, "backend"),
    ({"metadata": {"backend": "postgres"}}, "set metadata.postgres.secretName"),
    ({"settings": {"metadata.postgres_url": "postgres://db"}}, "use the values under metadata"),
    ({**DISKLESS, "metadata": {"backend": "raft"}}, "controllers.storage.persistent is false"),
    ({"metadata": DISKLESS["metadata"], "brokers": {"storage": {"persistent": False}}}, "brokers.storage.persistent"),
    ({"objectStore": {"url": "s3://backups"}}, "set objectStore.keySecretName"),
    ({"objectStore": {**OBJECT_STORE, "url": "s3://id:secret@backups"}}, "url"),
    ({"objectStore": {**OBJECT_STORE, "endpoint": "store.example:9000"}}, "endpoint"),
    ({"backup": {"retention": "a week"}}, "retention"),
    ({"settings": {"object_store": {"url": "s3://backups"}}}, "use the values under objectStore"),
    ({"brokers": {"settings": {"backup.interval": "5m"}}}, "use the values under backup"),
    ({"cluster": {"removedNodes": ["broker-4"]}}, "removedNodes"),
    ({"podDisruptionBudget": {"rollingUpdates": True}}, "needs Kubernetes 1.30 or later"),
    ({"podDisruptionBudget": {"rollingUpdates": True, "enabled": False}}, "set podDisruptionBudget.enabled"),
    ({"fullnameOverride": "1st"}, "must start with a letter"),
]


@pytest.mark.parametrize(("values", "message"), BAD_VALUES, ids=[message for _, message in BAD_VALUES])
def test_bad_values_are_rejected(values, message):
    result = chart.template(values)
    assert result.returncode != 0
    assert message in result.stderr
