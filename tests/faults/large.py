"""Elections while 16 MiB queue messages pass through a gateway and three replicas to a worker."""

import os
import time

from benchmark import TIMEOUT, Run
from cluster import Cluster


def measure(run: Run) -> dict[str, object]:
    size, count = (256 << 10, 6) if run.is_smoke else (16 << 20, 30)
    cluster = Cluster(run, size=3, gateways=1)
    cluster.start()
    cluster.create("jobs", 3, "queue")
    messages = run.directory / "messages"
    messages.write_text((os.urandom(size // 2).hex() + "\n") * (count // 3))
    run.cleanup.callback(messages.unlink)

    before, start = cluster.elections(), time.monotonic()
    put = ["put", "jobs", "--file", messages, "--timeout", TIMEOUT]
    commands = {f"producer-{partition}": [*put, "--partition", partition] for partition in range(3)}
    commands["worker"] = ["take", "jobs", "--max", count, "--wait", f"{TIMEOUT}s", "--format", r"%p %o %V\n"]
    processes = {name: run.spawn(name, *cluster.command("queue", *command)) for name, command in commands.items()}
    for name, process in processes.items():
        assert process.wait(3 * TIMEOUT) == 0, run.read(f"{name}.log")
    elapsed = time.monotonic() - start
    # An election in progress is counted once it is won.
    cluster.wait_settled()
    elections = cluster.elections() - before
    taken = len({line for line in run.read("worker.out").splitlines() if line.endswith(f" {size}")})
    assert taken == count, f"{taken} of {count} messages arrived"
    run.note(f"{taken} messages of {size / 2**20:g} MiB arrived in {elapsed:.1f} s")
    return {"elections": elections}
