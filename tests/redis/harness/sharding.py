"""A Redis Cluster of three primaries on loopback."""

from binascii import crc_hqx

from launcher import HOST, free_address
from migrating import SECRET
from reference.redis import Redis

from support.waiting import until

from .caches import Cache
from .migrations import apply, contents
from .resp import code

# The hash tags {b}, {c} and {a} are in these ranges, in that order.
RANGES = ["0 5460", "5461 10922", "10923 16383"]


def slot(tag):
    return crc_hqx(tag.encode(), 0) % 16384


class RedisCluster:
    def __init__(self, directory, stack):
        self.directory, self.stack = directory, stack
        self.servers, self.nodes, self.ids = [], [], []
        for slots in RANGES:
            self.add(slots)
        self.settle()

    def add(self, slots=None):
        number, bus = len(self.nodes), free_address().split(":")[1]
        settings = {"cluster-enabled": "yes", "cluster-port": bus, "cluster-announce-ip": HOST}
        settings |= {"requirepass": SECRET, "masterauth": SECRET, "repl-diskless-sync-delay": 0}
        server = self.stack.enter_context(Redis(self.directory / f"node-{number}", settings))
        node = self.stack.enter_context(Cache(server.address, password=SECRET).connect())
        apply(node, f"CLUSTER SET-CONFIG-EPOCH {number + 1}" + (f"; CLUSTER ADDSLOTSRANGE {slots}" if slots else ""))
        for other in self.nodes:
            apply(other, f"CLUSTER MEET {server.address.replace(':', ' ')} {bus}")
        self.servers.append(server)
        self.nodes.append(node)
        self.ids.append(node.call("CLUSTER", "MYID").decode())
        return node

    def settle(self):
        """Waits until all nodes serve requests, and agree on the roles, epochs and slots."""

        def view(node):
            lines = node.call("CLUSTER", "NODES").replace(b"myself,", b"").splitlines()
            return frozenset((words[0], words[2], *words[6:]) for words in map(bytes.split, lines))

        until(lambda: len(set(map(view, self.nodes))) == 1, lambda: list(map(view, self.nodes)))
        until(lambda: all(b"cluster_state:ok" in node.call("CLUSTER", "INFO") for node in self.nodes))

    def apply(self, commands):
        """Runs each command on the node that accepts it."""
        for command in commands.split(";"):
            assert any(not code(node.call(*command.split())) for node in self.nodes), command

    def contents(self):
        return {key: value for node in self.nodes for key, value in contents(node).items()}

    def start_move(self, tag, old, new):
        apply(self.nodes[new], f"CLUSTER SETSLOT {slot(tag)} IMPORTING {self.ids[old]}")
        apply(self.nodes[old], f"CLUSTER SETSLOT {slot(tag)} MIGRATING {self.ids[new]}")

    def move_key(self, name, old, new):
        apply(self.nodes[old], f"MIGRATE {self.servers[new].address.replace(':', ' ')} {name} 0 30000 AUTH {SECRET}")

    def end_move(self, tag, new):
        for node in (self.nodes[new], *self.nodes):
            apply(node, f"CLUSTER SETSLOT {slot(tag)} NODE {self.ids[new]}")
        self.settle()
