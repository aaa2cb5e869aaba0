"""Wrong settings, a store that fails, and a lost object."""

import json
import re
import time
from dataclasses import replace

import pytest
from support.waiting import until
from timeouts import bound

from rig.brokers import (
    PREFIX,
    URL,
    create_key,
    problems,
    records,
    run_long,
    standalone,
    status,
    wait_for_point,
)
from rig.minio import Minio

STORE_PROBLEM = "object store:"
# A broker gives up on an unanswered request after at most 100 s.
DETECTION_TIMEOUT = bound(110)


@pytest.mark.parametrize(
    ("mistake", "cause"),
    [({"secret_key": "not-the-secret"}, "(?i)credential"), ({"url": "s3://misspelled/lockgate"}, "misspelled")],
    ids=["credentials", "bucket"],
)
def test_a_wrong_setting_is_named_and_publishes_continue(access, tmp_path, mistake, cause):
    wrong = replace(access, **mistake)
    with standalone(tmp_path / "broker", wrong) as node:
        node.cli("topic", "create", "orders")
        node.produce("orders", "kept")
        error = node.error("backup", "list")
        assert re.search(cause, error)
        messages = until(lambda: problems(node, STORE_PROBLEM))
        assert re.search(cause, messages[0])
        assert status(node)["last_point"] is None
        assert node.consume("orders") == ["kept"]
        assert wrong.secret_key not in "".join([error, *messages, node.log()])


def test_a_wrong_key_is_named_and_restores_nothing(access, tmp_path):
    with standalone(tmp_path / "source", access) as node:
        node.cli("topic", "create", "orders")
        run_long(node, "backup", "create")
    wrong = replace(access, url=None, key_file=create_key(tmp_path / "other.key"))
    with standalone(tmp_path / "target", wrong) as node:
        for command in ("verify", "restore"):
            result = node.try_cli("backup", command, "--from", URL)
            assert result.returncode == 1
            assert re.search(r"\bkey(_file)?\b", result.stdout + result.stderr)
        assert "orders" not in node.topics()


def test_verify_names_a_missing_object_and_a_full_backup_replaces_it(store, access, tmp_path):
    with standalone(tmp_path / "broker", access) as node:
        node.cli("topic", "create", "orders")
        node.produce("orders", *(f"{number:01000}" for number in range(500)))
        point = run_long(node, "backup", "create")["id"]
        assert run_long(node, "backup", "verify", "--point", point)["problem_count"] == 0

        sizes = store.objects(f"{PREFIX}/")
        lost = max(sizes, key=sizes.get)
        store.delete(lost)
        result = node.try_cli("--json", "backup", "verify", "--point", point)
        assert result.returncode == 1
        (problem,) = json.loads(result.stdout)["problems"]
        assert lost.rsplit("/", 1)[1] in problem

        point = run_long(node, "backup", "create", "--full")["id"]
        assert run_long(node, "backup", "verify", "--point", point)["problem_count"] == 0


@pytest.mark.parametrize(
    ("fail", "recover"), [(Minio.freeze, Minio.thaw), (Minio.kill, Minio.start)], ids=["frozen", "killed"]
)
def test_an_outage_shows_in_health_and_delays_only_backups(store, access, tmp_path, fail, recover):
    with standalone(tmp_path / "broker", access) as node:
        node.cli("topic", "create", "orders")
        node.produce("orders", "before")
        wait_for_point(node)
        assert not problems(node, STORE_PROBLEM)

        fail(store)
        outage_ms = time.time() * 1000

        def publish_and_check_health():
            node.produce("orders", "during")
            time.sleep(0.5)
            return problems(node, STORE_PROBLEM)

        until(publish_and_check_health, DETECTION_TIMEOUT)
        node.produce("orders", "last")
        assert node.json("cluster", "status")["health"] == "degraded"
        assert status(node)["last_point_ms"] <= outage_ms

        recover(store)
        point = wait_for_point(node, time.time() * 1000)["last_point"]
        until(lambda: not problems(node, STORE_PROBLEM) and status(node)["error"] is None)
        run_long(node, "backup", "restore", "--topic", "orders", "--as", "copy", "--point", point)
        assert records(node, "copy") == records(node, "orders")
