"""The command line as an application uses it, from a host of its own."""

import json

from support.container import Container
from support.tools import until


class Client:
    def __init__(self, network, server, key, *, side="outside", options=(), mounts=None):
        environment = {"LOCKGATE_SERVER": server, "LOCKGATE_API_KEY": key.strip()}
        self.host = Container(network, "client", environment=environment, side=side, mounts=mounts)
        self.options = options
        self.published = {}

    def attempt(self, *arguments):
        return self.host.execute("lockgate", *arguments, *self.options)

    def run(self, *arguments, input=""):
        return self.host.output("lockgate", *arguments, *self.options, input=input)

    def json(self, *arguments):
        return json.loads(self.run(*arguments, "--json"))

    def wait_for_nodes(self, count):
        """Returns the nodes by id, once this many are live."""

        def live():
            result = self.attempt("node", "list", "--json")
            nodes = json.loads(result.stdout) if result.returncode == 0 else []
            return [node["state"] for node in nodes] == ["live"] * count and nodes

        return {node["node"]: node for node in until(live)}

    def create_topic(self, topic, partitions=6, replicas=3):
        self.run("topic", "create", topic, "--partitions", partitions, "--replicas", replicas)
        self.published[topic] = {partition: [] for partition in range(partitions)}

    def leaders(self, topic):
        """Returns the leader of each partition, once all have one."""

        def elected():
            leaders = [partition["leader"] for partition in self.json("topic", "describe", topic)["partitions"]]
            return all(leaders) and leaders

        return until(elected)

    def publish_and_consume(self, topic):
        """Publishes to every partition, and reads back everything that this client has published."""
        records = []
        for partition, values in self.published[topic].items():
            for _ in range(5):
                values.append(f"record {len(values)} of partition {partition}")
                records.append(json.dumps({"partition": partition, "value": values[-1]}))
        self.run("produce", topic, "--format", "json", input="\n".join(records))
        consumed = {partition: [] for partition in self.published[topic]}
        for record in map(json.loads, self.run("consume", topic, "--format", "json").splitlines()):
            consumed[record["partition"]].append(record["value"])
        assert consumed == self.published[topic]
