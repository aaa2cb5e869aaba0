"""The command line's reports, grants and errors have the applications' names. Its JSON has the stored ones."""

import subprocess

import pytest
from launcher import BINARY

from support import brokers
from support.waiting import PATIENCE, until

QUEUE = "shop/mail:high"


def declare(cluster):
    return cluster.json("amqp", "create-queue", "mail:high", "--vhost", "shop")["topic"]


def shown(cluster, line, key=None):
    """Both outputs of a command, which may fail. They must have no stored name."""
    command = [BINARY, "--server", cluster.address, "--api-key", key or cluster.nodes[1].key, *line.split()]
    result = subprocess.run(command, input="", text=True, capture_output=True, env={}, timeout=PATIENCE)
    text = result.stdout + result.stderr
    assert "mail_high" not in text
    assert "__k." not in text
    return text


@pytest.fixture
def broker(tmp_path):
    store, key = tmp_path / "objects", tmp_path / "key"
    store.mkdir()
    subprocess.run([BINARY, "backup", "key", "--file", key], check=True, timeout=PATIENCE)
    with brokers.single(tmp_path, object_store_url=store.as_uri(), object_store_key_file=key) as cluster:
        yield cluster


def test_a_listed_grant_can_be_revoked(broker):
    stored = declare(broker)
    grants = [f"publish:topic:default/{QUEUE}", "read:group:default/default/a:b", "read:group:default/shop/c/*"]
    for kind in ("user", "key", "role"):
        broker.cli(kind, "create", "app", f"--grant=publish:topic:{QUEUE}", stdin="correct horse")
        broker.cli(kind, "grant", "app", *grants[1:])
        assert set(grants) <= set(shown(broker, f"{kind} list").split())
        assert f"publish:topic:{stored}" in broker.json(kind, "list")[-1]["grants"]
        broker.cli(kind, "revoke", "app", *grants)
        assert broker.json(kind, "list")[-1]["grants"] == []


def test_errors_and_settings_name_the_queue_or_group(broker):
    stored = declare(broker)
    publisher = broker.cli("key", "create", "publisher", f"--grant=publish:topic:{stored}").strip()
    outsider = broker.cli("key", "create", "outsider").strip()
    broker.cli("queue", "create", "jobs", f"--set=dead_letter={QUEUE}")
    assert QUEUE in shown(broker, "topic describe jobs")
    assert QUEUE in shown(broker, "whoami", publisher)
    assert QUEUE in shown(broker, f"topic delete {stored}", publisher)
    assert "mail:high" in shown(broker, f"queue stats {QUEUE}", outsider)
    assert "a:b" in shown(broker, "group describe __k.a_3ab")


def test_a_restore_names_the_queue_and_its_former_policy(broker):
    stored = declare(broker)
    broker.cli("amqp", "set-policy", "cap", "^mail", '{"max-length": 9}', "--vhost", "shop")
    broker.cli("backup", "create")
    broker.cli("topic", "delete", QUEUE)
    broker.cli("amqp", "delete-policy", "cap", "--vhost", "shop")
    for line in (f"backup restore --topic {QUEUE}", "backup status", "cluster status"):
        text = shown(broker, line)
        assert f"topic {QUEUE} from point" in text
        assert f"{QUEUE}: this cluster's current policies apply instead of the backup's \"cap\"" in text
    assert broker.json("backup", "status")["restore"]["topic"] == stored
    assert broker.topic_settings(QUEUE)["max_ready_messages"] == "none"


def test_an_outage_report_names_the_queue(tmp_path):
    with brokers.direct(tmp_path) as cluster:
        stored = declare(cluster)
        cluster.cli("queue", "put", QUEUE, stdin="job")
        cluster.sync()
        for node in (2, 3):
            cluster.nodes[node].kill()
        until(lambda: cluster.json("cluster", "status")["catalog_leader"] is None)
        # An unknown topic limits the recovery to the catalog.
        until(lambda: "absent" in shown(cluster, "cluster recover --yes --topic absent"))
        until(lambda: f"{QUEUE} has lost its majority" in shown(cluster, "cluster status"))
        assert cluster.json("cluster", "status")["stalled_partitions"][0]["topic"] == stored
        assert f"\n{QUEUE}  0 " in shown(cluster, f"cluster recover --yes --topic {QUEUE}")
