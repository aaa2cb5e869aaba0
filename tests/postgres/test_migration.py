"""Moving a running cluster between the backends."""

import pytest
from support.waiting import until

from harness.cluster import COMBINED, SEPARATE, Cluster, create_topic


def switch(cluster, url):
    for node in cluster.values():
        node.use_backend(url)
        node.restart()
    controller = cluster[1]

    def import_newest():
        exports = [node.view() for node in cluster.values()]
        newest = max(exports, key=lambda export: export["catalog_version"])
        result = controller.try_cli("cluster", "import", newest["file"], "--yes")
        return result.returncode == 0 and result.stdout

    assert f"into the {'postgres' if url else 'raft'} backend" in until(import_newest)
    return cluster.settle()


@pytest.mark.parametrize("roles", [COMBINED, SEPARATE], ids=["combined", "separate"])
def test_a_cluster_moves_to_postgres_and_back_with_its_data(tmp_path, database, roles):
    with Cluster(tmp_path, roles, None) as cluster:
        client = cluster[3]
        create_topic(client, "orders", "--partitions", "1")
        key = client.admin.create_key("writer", "publish:topic:*")
        sent = []
        for step, url in enumerate([database.url(), None, database.url()]):
            leader = switch(cluster, url)
            create_topic(client, f"step-{step}")
            sent.append(str(step))
            client.cli("produce", "orders", key=key, stdin=f"{step}\n")
            assert client.consume("orders") == sent
            assert database.rows_with(f"step-{step}") == (1 if url else 0)
            voters = 0 if url else 3 if roles == COMBINED else 1
            until(lambda: sum(one["is_voter"] for one in client.admin.items("/v1/nodes")) == voters)  # noqa: B023
            if url:
                until(lambda: not any(any(node.directory.glob("data/metadata/*")) for node in cluster.values()))

        leader.kill()
        survivor = cluster.running()[-1]
        create_topic(survivor, "last")
        assert survivor.topics() == {"orders", "step-0", "step-1", "step-2", "last"}
