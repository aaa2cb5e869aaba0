"""Runs brokers for server.js with the shared launcher.

Usage: brokers.py TIMEOUT_SECONDS NODES

NODES is a JSON list of each broker's `arguments` and `settings`; several brokers form a cluster. The first output line
lists their addresses and keys. Each input line is the index of a broker to kill, or `"barrier"`, and is echoed when
done. The end of the input kills the rest and deletes all data. The exit status is nonzero if a broker has panicked.
"""

import json
import os
import re
import signal
import sys
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from hooks import barrier
from launcher import BINARY, BrokerProcess, create_secret, free_address, variables
from slots import claim_slot


class Broker(BrokerProcess):
    def __init__(self, directory: Path, timeout: float, arguments: list[str], settings: dict[str, object]) -> None:
        super().__init__(directory, timeout)
        self.arguments, self.settings = arguments, settings

    def server_command(self) -> list[str]:
        return [BINARY, "server", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", *self.arguments]

    def server_environment(self) -> dict[str, str]:
        return {"PATH": os.environ["PATH"], **variables(self.settings)}

    def describe(self) -> dict[str, str]:
        return {"client": re.findall(r"clients (\S+),", self.ready_line)[0], "url": self.url, "key": self.key}


def form_cluster(brokers: list[Broker], secret: Path) -> None:
    peers = [free_address() for _ in brokers]
    for index, broker in enumerate(brokers):
        broker.arguments += ["--node-id", str(index + 1), "--peer-listen", peers[index]]
        broker.arguments += ["--cluster-secret-file", str(secret), "--join", ",".join(peers)]


def main() -> None:
    timeout, nodes = float(sys.argv[1]), json.loads(sys.argv[2])
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit(1))
    with TemporaryDirectory(prefix="lockgate-dashboard-") as root, ExitStack() as cleanup:
        brokers = [Broker(Path(root, f"node-{index + 1}"), timeout, **node) for index, node in enumerate(nodes)]
        if len(brokers) > 1:
            claim_slot()
            form_cluster(brokers, create_secret(Path(root), timeout))
        for broker in brokers:
            broker.launch()
            cleanup.callback(broker.close)
        for broker in brokers:
            broker.wait_ready()
        print(json.dumps([broker.describe() for broker in brokers]), flush=True)
        for line in sys.stdin:
            if (request := json.loads(line)) == "barrier":
                barrier(brokers)
            else:
                brokers[request].kill()
            print(line, end="", flush=True)


if __name__ == "__main__":
    main()
