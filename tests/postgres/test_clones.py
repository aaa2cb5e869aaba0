"""A restore drill with a copy of a node whose catalog is in a database."""

import json
import shutil
import subprocess

from launcher import BINARY
from support.waiting import PATIENCE, until

from harness.cluster import Cluster, create_topic, eventually


def run(*arguments):
    return subprocess.run([BINARY, *arguments], check=True, capture_output=True, timeout=PATIENCE).stdout


def test_a_clone_continues_in_an_empty_database_and_leaves_that_of_its_source_alone(tmp_path, database):
    with Cluster(tmp_path / "source", ["controller,broker"], database.url()) as source:
        create_topic(source[1], "orders")
        source[1].produce("orders", "before")
        source[1].stop()

    secret = tmp_path / "secret"
    cluster_id = json.loads(run("cluster", "secret", "--file", secret, "--json"))["cluster"]
    clone = Cluster(tmp_path / "clone", ["controller,broker"], database.url(), cluster_secret_file=secret)[1]
    shutil.copytree(source[1].directory / "data", clone.directory / "data")
    run("storage", "clone", "--data-dir", clone.directory / "data", "--cluster-id", cluster_id)
    try:
        clone.start()
        until(lambda: "belongs to cluster" in clone.try_cli("cluster", "recover", "--yes").stderr)

        database.wipe()
        eventually(clone, "cluster", "recover", "--yes")
        create_topic(clone, "drill")
        assert clone.consume("orders") == ["before"]
    finally:
        clone.kill()
