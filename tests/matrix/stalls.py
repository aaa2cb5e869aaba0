"""How long a flow may stall. The manual's tables of known stalls are generated from these definitions."""

from dataclasses import dataclass

from network import Host
from target import Flow
from terms import Fault, Mode

HEALTHY_STALL_SECONDS_MAX = 5
# A failover, and a client's pause before it reconnects. A broker that is cut off first needs 5 s to find that out.
STALL_SECONDS_MAX = {Fault.STOP: 10, Fault.KILL: 10, Fault.CUT: 15}


@dataclass(frozen=True)
class Stall:
    """A longer stall, which the reference server must show too."""

    clients: tuple[str, ...]
    faults: tuple[Fault, ...]
    # None if it lasts until the host returns. The usual limit then counts from its return.
    seconds_max: int | None
    cause: str
    mode: Mode | None = None
    # It affects only a consumer whose rack is the failed host's zone.
    needs_rack: bool = False
    needs_several_addresses: bool = True

    def affects(self, flow: Flow, host: Host) -> bool:
        if self.needs_several_addresses and len(flow.addresses) == 1:
            return False
        if self.needs_rack and flow.rack != host.zone:
            return False
        return host.is_public and flow.client.name in self.clients and self.mode in (None, flow.mode)


KNOWN_STALLS = (
    Stall(
        ("kcat",),
        (Fault.STOP, Fault.KILL),
        None,
        "A consumer with a rack keeps trying the broker that served it there.",
        needs_rack=True,
    ),
    Stall(
        ("franz-go",),
        (Fault.STOP, Fault.KILL),
        None,
        "A consumer with a rack keeps trying the broker that served it there.",
        needs_rack=True,
    ),
    Stall(
        ("kafkajs",),
        (Fault.STOP, Fault.KILL),
        # With its defaults, six random pauses take up to 49 s. Seven fetches from other brokers each wait up to 5 s.
        85,
        "A consumer retries the old broker with growing pauses, and only then restarts.",
    ),
    Stall(
        ("kafkajs",),
        (Fault.CUT,),
        None,
        "It can keep requesting its metadata from the isolated broker.",
    ),
    Stall(
        ("lettuce",),
        (Fault.STOP, Fault.KILL),
        20,
        "In Cluster mode, it retries the old primary before it looks for a new one.",
        mode=Mode.CLUSTER,
    ),
    Stall(
        ("lettuce", "node-redis"),
        (Fault.CUT,),
        None,
        "In Cluster mode, they stay with the old primary for as long as that accepts connections.",
        mode=Mode.CLUSTER,
    ),
    Stall(
        ("pika", "amqplib", "amqp091-go", "spring-amqp", "celery"),
        (Fault.CUT,),
        None,
        "The isolated broker keeps its connections open, so its clients do not move.",
    ),
    Stall(
        ("celery",),
        (Fault.KILL, Fault.CUT),
        25,
        "A worker that reconnects repeats its declarations, which wait for the lost broker's routing lease.",
        needs_several_addresses=False,
    ),
)
