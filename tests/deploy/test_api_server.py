"""`helm install` and `helm upgrade` against a Kubernetes control plane. It has no nodes, so its pods never start."""

from typing import Any

import pytest

from support import chart
from support.control_plane import ControlPlane
from support.layouts import EVERY_OPTION, LAYOUTS, SEPARATE
from support.network import Network
from support.tools import until

pytestmark = pytest.mark.full

NEW_IMAGE = {"image": {"tag": "next"}}


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory):
    with Network(tmp_path_factory.mktemp("kubernetes")) as network:
        yield ControlPlane(network)


@pytest.mark.parametrize("release", LAYOUTS)
def test_the_restricted_profile_admits_pods_whose_index_is_their_node_id(kubernetes, release):
    expected = kubernetes.deploy(release, LAYOUTS[release])
    for name, pod in kubernetes.list("api/v1", "pods", release).items():
        assert expected[name]["metadata"]["labels"].items() <= pod["metadata"]["labels"].items()
        assert (pod["spec"]["hostname"], pod["spec"]["subdomain"]) == (name, expected[name]["spec"]["subdomain"])

    def covered():
        budgets = kubernetes.list("apis/policy/v1", "poddisruptionbudgets", release).values()
        return sum(budget["status"]["expectedPods"] for budget in budgets)

    until(lambda: covered() == len(expected))


def test_an_upgrade_changes_no_immutable_field(kubernetes):
    kubernetes.deploy("upgraded", SEPARATE)
    kubernetes.deploy("upgraded", {**EVERY_OPTION, "brokers": {"replicas": 4}, "service": SEPARATE["service"]})


def test_an_upgrade_cannot_change_node_ids_or_founders(kubernetes):
    kubernetes.deploy("guarded", LAYOUTS["single"])
    assert "cluster.founders is 3, but the installed release has 1" in kubernetes.apply("guarded", {}).stderr
    assert "created without dedicated controllers" in kubernetes.apply("guarded", SEPARATE).stderr
    kubernetes.deploy("guarded", {"cluster": {"bootstrap": False}})
    assert "the installed release has 1" in kubernetes.apply("guarded", {}).stderr


def rejection(kubernetes: ControlPlane, release: str, values: dict[str, Any]) -> str:
    before = kubernetes.uids(release)
    result = kubernetes.apply(release, values)
    assert result.returncode != 0
    assert kubernetes.uids(release) == before
    return result.stderr


def test_an_upgrade_that_omits_values_deletes_no_pods(kubernetes: ControlPlane) -> None:
    values = {
        "fullnameOverride": "big",
        "controllers": {"replicas": 5},
        "brokers": {"replicas": 6},
        "privateBrokers": {"replicas": 2},
    }
    kubernetes.deploy("omitted", values)
    for change, message in [
        ({"brokers": {}}, "would delete big-broker-104, big-broker-105, big-broker-106,"),
        ({"controllers": {"replicas": 3}}, "cluster.removedNodes={4,5}"),
        ({"privateBrokers": {}}, "would delete big-private-1001, big-private-1002,"),
        ({"brokers": {"replicas": 5}, "privateBrokers": {"replicas": 1}}, "cluster.removedNodes={106,1002}"),
        ({"fullnameOverride": ""}, "restore fullnameOverride"),
    ]:
        assert message in rejection(kubernetes, "omitted", values | change)


def test_an_upgrade_deletes_the_pods_of_removed_nodes(kubernetes: ControlPlane) -> None:
    kubernetes.set_ready(*kubernetes.deploy("shrunk", {"brokers": {"replicas": 6}}))
    assert "would delete shrunk-lockgate-broker-6," in rejection(kubernetes, "shrunk", {"brokers": {"replicas": 5}})
    kubernetes.set_ready("shrunk-lockgate-broker-6", is_ready=False)
    kubernetes.deploy("shrunk", {"brokers": {"replicas": 5}})
    assert "cluster.removedNodes={5,4}" in rejection(kubernetes, "shrunk", {"cluster": {"removedNodes": [5]}})
    kubernetes.deploy("shrunk", {"cluster": {"removedNodes": [5, 4]}})


def test_an_upgrade_restarts_no_broker_while_another_is_down(kubernetes: ControlPlane) -> None:
    values = {"fullnameOverride": "down", "privateBrokers": {"replicas": 1}}
    kubernetes.set_ready(*kubernetes.deploy("down", values))
    for pod in ("down-broker-1", "down-private-1001"):
        kubernetes.set_ready(pod, is_ready=False)
        assert f"would restart down-broker-3 while {pod} is not" in rejection(kubernetes, "down", values | NEW_IMAGE)
        # An upgrade that restarts nothing is harmless.
        kubernetes.deploy("down", values | {"networkPolicy": {"enabled": True}})
        kubernetes.set_ready(pod)

    before = kubernetes.uids("down")
    kubernetes.set_ready("down-broker-1", is_ready=False)
    kubernetes.deploy("down", values | NEW_IMAGE | {"brokers": {"updateStrategy": "OnDelete"}})
    assert "would restart" in rejection(kubernetes, "down", values | NEW_IMAGE)

    # A rollout that is stuck at its first pod can be corrected.
    kubernetes.set_ready("down-broker-3", is_ready=False)
    kubernetes.set_ready("down-broker-1")
    kubernetes.deploy("down", values | NEW_IMAGE)
    until(lambda: restarted(kubernetes, "down", before) == {"down-broker-3"})


def restarted(kubernetes: ControlPlane, release: str, before: dict[str, str]) -> set[str]:
    return {name for name, uid in kubernetes.uids(release).items() if uid != before[name]}


def test_the_admission_policy_pauses_a_rollout_when_a_broker_fails(kubernetes: ControlPlane) -> None:
    values = {"fullnameOverride": "paused", "podDisruptionBudget": {"rollingUpdates": True}}
    kubernetes.set_ready(*kubernetes.deploy("paused", values))
    before = kubernetes.uids("paused")
    kubernetes.deploy("paused", values | NEW_IMAGE)
    until(lambda: restarted(kubernetes, "paused", before) == {"paused-broker-3"})

    def denials() -> int:
        events = kubernetes.list("api/v1", "events").values()
        return sum("paused-broker-2" in one["message"] and "pod is not ready" in one["message"] for one in events)

    def healthy() -> int:
        budgets = kubernetes.list("apis/policy/v1", "poddisruptionbudgets", "paused")
        return budgets["paused-broker"]["status"]["currentHealthy"]

    kubernetes.set_ready("paused-broker-1", is_ready=False)
    until(lambda: healthy() == 1)
    kubernetes.set_ready("paused-broker-3")
    until(lambda: denials() or "paused-broker-2" in restarted(kubernetes, "paused", before))
    assert restarted(kubernetes, "paused", before) == {"paused-broker-3"}
    kubernetes.set_ready("paused-broker-1")
    until(lambda: restarted(kubernetes, "paused", before) == {"paused-broker-3", "paused-broker-2"})


def test_a_recreated_stateful_set_takes_a_larger_volume_and_keeps_its_pods(kubernetes: ControlPlane) -> None:
    values = {"fullnameOverride": "grown", "brokers": {"replicas": 4}}
    larger = values | {"brokers": {"replicas": 4, "storage": {"size": "50Gi"}}}
    kubernetes.set_ready(*kubernetes.deploy("grown", values))
    before = kubernetes.uids("grown")
    path = f"apis/apps/v1/namespaces/{chart.NAMESPACE}/statefulsets/grown-broker"
    kubernetes.request("DELETE", path, {"propagationPolicy": "Orphan"})
    until(lambda: not kubernetes.list("apis/apps/v1", "statefulsets", "grown"))
    assert "would delete grown-broker-4," in rejection(kubernetes, "grown", larger | {"brokers": {}})

    kubernetes.deploy("grown", larger)

    def stateful_set() -> dict[str, Any]:
        return kubernetes.list("apis/apps/v1", "statefulsets", "grown")["grown-broker"]

    until(lambda: stateful_set()["status"].get("updatedReplicas") == 4)
    assert stateful_set()["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]["requests"] == {"storage": "50Gi"}
    assert kubernetes.uids("grown") == before
