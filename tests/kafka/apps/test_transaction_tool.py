"""Kafka's own kafka-transactions.sh, on Lockgate and on Kafka."""

import pytest
from reference.kafka import run_tool, start_kafka

from support import brokers as servers
from support.transactions import NEW, OLD, READ_COMMITTED, Brokers, start, succeed

from .launch import JARS

TOPIC = "orders"


@pytest.fixture(params=["kafka", "direct", "proxied"])
def cluster(request, tmp_path, monkeypatch):
    monkeypatch.setenv("LOCKGATE_KAFKA_JARS", str(JARS[max(JARS)]))
    with (servers.LAYOUTS | {"kafka": start_kafka})[request.param](tmp_path) as cluster:
        yield cluster


def test_the_tool_lists_describes_and_aborts(cluster):
    def tool(arguments, *columns):
        """Returns these columns of each row."""
        server = ["--bootstrap-server", cluster.address]
        output = run_tool("org.apache.kafka.tools.TransactionsCommand", *server, *arguments.split())
        header, *rows = [line.split() for line in output.splitlines() if "\t" in line] or [[]]
        return sorted(tuple(row[header.index(column)] for column in columns) for row in rows)

    with Brokers(cluster.address) as brokers:
        topics = [{"name": TOPIC, "num_partitions": 1, "replication_factor": -1}]
        succeed(brokers.bootstrap.call("CreateTopics", topics=topics, timeout_ms=30_000))
        done, stuck = start(brokers, NEW, "done"), start(brokers, OLD, "stuck", timeout_ms=600_000)
        done.write(TOPIC, [b"committed"])
        succeed(done.end(commits=True))
        done.wait_state("CompleteCommit")
        stuck.write(TOPIC, [b"aborted"])
        partition = f"--topic {TOPIC} --partition 0"

        assert tool("list", "TransactionalId", "ProducerId", "TransactionState") == [
            ("done", str(done.id), "CompleteCommit"),
            ("stuck", str(stuck.id), "Ongoing"),
        ]
        columns = ["TransactionState", "TransactionTimeoutMs", "TopicPartitions"]
        assert tool("describe --transactional-id stuck", *columns) == [("Ongoing", "600000", f"{TOPIC}-0")]
        producers = dict(tool(f"describe-producers {partition}", "ProducerId", "CurrentTransactionStartOffset"))
        assert producers == {str(done.id): "None", str(stuck.id): "2"}
        # The transaction is old enough to be a candidate, but its coordinator knows it.
        leader = brokers.bootstrap.topic(TOPIC).partitions[0].leader_id
        for scope in (partition, f"--broker-id {leader}"):
            assert tool(f"find-hanging {scope} --max-transaction-timeout 0", "ProducerId") == []

        tool(f"abort {partition} --start-offset 2")
        brokers.wait_stable(TOPIC, 4)
        assert brokers.read(TOPIC, READ_COMMITTED) == [b"committed"]
