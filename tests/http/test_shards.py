"""The sessions behind HTTP requests move to the shard of their partition."""

from shard_moves import SHARDS, rounds_until_moved

from support.api import topic_path
from support.broker import Broker


def test_records_keep_their_order_while_sessions_move(tmp_path):
    with Broker(tmp_path, shards_count=SHARDS) as broker:

        def client_of(name):
            return broker.admin.using(broker.cli("key", "create", name, "--grant", "publish:topic:orders").strip())

        # Each key gets a session of its own. The command line leaves no idle one behind.
        broker.cli("topic", "create", "orders", "--partitions", 1)
        clients = [client_of(f"client-{index}") for index in range(SHARDS)]
        topic = topic_path("orders")
        sent = []
        for number in rounds_until_moved(broker, SHARDS):
            for index, client in enumerate(clients):
                value = f"{number}-{index}"
                assert client.publish(topic, value) == [{"partition": 0, "offset": len(sent)}]
                sent.append(value)
        assert broker.cli("consume", "orders").split() == sent
