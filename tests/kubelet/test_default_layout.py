"""Three brokers, whose clients bootstrap through the Service and then connect to the pods."""

import json

from support.tools import attempt, run
from timeouts import bound

from installation import BINARY, is_ready, lockgate
from load import TOPIC
from node import eventually, kubectl

NAME = "lockgate"
FOUNDER = "lockgate-broker-1"
SETTINGS = []


def members():
    return {node["node"] for node in json.loads(lockgate("node", "list", "--json"))}


def replica_holders():
    partitions = json.loads(lockgate("topic", "describe", TOPIC, "--json"))["partitions"]
    return {node for partition in partitions for node in partition["replicas"]}


def test_the_founders_start_without_a_restart(release):
    assert members() == {1, 2, 3}
    assert [release.container(pod)["restartCount"] for pod in release.pods()] == [0, 0, 0]


def test_a_rolling_upgrade_keeps_every_record(release, load):
    with load.running():
        release.apply("image.tag=current", "cluster.bootstrap=false")
        release.assert_upgraded()
    # A rollout that outpaces the DNS cache stalls the producer for its connection timeout of 30 s, or longer.
    assert load.longest_stall() < bound(20)


def test_a_deleted_pod_rejoins_from_another_address(release, load):
    address = release.pods()[FOUNDER]["status"]["podIP"]
    with load.running():
        release.recreate(FOUNDER)
    assert release.pods()[FOUNDER]["status"]["podIP"] != address


def test_a_killed_container_is_restarted(release, load):
    pod = "lockgate-broker-2"
    container = release.container(pod)["containerID"].removeprefix("containerd://")
    with load.running():
        run("ctr", "--namespace=k8s.io", "tasks", "kill", "--signal=KILL", container)
        eventually(lambda: release.container(pod)["restartCount"] == 1)


def test_the_cluster_grows_and_shrinks(release, load):
    pod = "lockgate-broker-4"
    before = release.node.api.uids(NAME)
    with load.running():
        release.apply("brokers.replicas=4")
        eventually(lambda: 4 in replica_holders())
    assert f"would delete {pod}" in release.attempt("brokers.replicas=3").stderr

    with load.running():
        lockgate("node", "remove", 4, "--wait")
        eventually(lambda: not is_ready(release.pods()[pod]))
        release.apply("brokers.replicas=3")
        kubectl("delete", "pvc", f"data-{pod}")
    assert members() == replica_holders() == {1, 2, 3}
    assert release.node.api.uids(NAME) == before


def test_a_lost_volume_is_rebuilt(load):
    claim = f"pvc/data-{FOUNDER}"
    volume = kubectl("get", claim, "--output=jsonpath={.spec.volumeName}")
    with load.running():
        kubectl("delete", claim, f"pod/{FOUNDER}")
        eventually(lambda: attempt(BINARY, "node", "replace", 1).returncode == 0)
    assert kubectl("get", claim, "--output=jsonpath={.spec.volumeName}") != volume


def test_a_reinstalled_release_keeps_every_record(release, load):
    with load.running():
        release.uninstall()
        release.apply()
