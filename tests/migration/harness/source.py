"""One Apache Kafka for all tests, with an authorizer and a listener for each way to log in."""

import contextlib
import secrets
import subprocess
from collections.abc import Iterator
from pathlib import Path

from launcher import HOST, free_address
from reference.kafka import KafkaNode

from support.waiting import PATIENCE

from .endpoint import Config, Endpoint

# It needs escaping in a URL.
PASSWORD = "correct:horse@battery/1"
MECHANISMS = ("plain", "scram-sha-256", "scram-sha-512")
SECURITY = "org.apache.kafka.common.security"
PLAIN = f'{SECURITY}.plain.PlainLoginModule required user_root="{PASSWORD}" user_mover="{PASSWORD}";'
SCRAM = f"{SECURITY}.scram.ScramLoginModule required;"
DAY_MS = 86_400_000
SETTINGS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:root;User:ANONYMOUS;User:CN=root",
    "sasl.enabled.mechanisms": ",".join(MECHANISMS).upper(),
    **{f"listener.name.sasl_ssl.{name}.sasl.jaas.config": PLAIN if name == "plain" else SCRAM for name in MECHANISMS},
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL,SASL_SSL:SASL_SSL",
    "listener.name.ssl.ssl.client.auth": "required",
    "ssl.keystore.type": "PEM",
    "ssl.truststore.type": "PEM",
    # A default that differs from Lockgate's.
    "log.retention.ms": 30 * DAY_MS,
    # Retention never runs, so the source can hold expired records.
    "log.initial.task.delay.ms": DAY_MS,
    # These only save time and memory.
    "group.initial.rebalance.delay.ms": 0,
    "log.cleaner.backoff.ms": 500,
    "log.cleaner.dedupe.buffer.size": 4 << 20,
    "log.index.size.max.bytes": 1 << 16,
    "offsets.topic.num.partitions": 2,
    "transaction.state.log.num.partitions": 1,
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": 1000,
}


class Kafka(Endpoint):
    """`address` needs no login. One self-signed certificate is the CA, the server's and the client's."""

    def __init__(self, directory: Path) -> None:
        self.sasl_address, self.mutual_tls_address, controller = free_address(), free_address(), free_address()
        self.certificate, self.key, store = directory / "cert.pem", directory / "key.pem", directory / "store.pem"
        command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
        command += ["-subj", "/CN=root", "-addext", f"subjectAltName=IP:{HOST}"]
        command += ["-addext", "basicConstraints=critical,CA:FALSE", "-keyout", str(self.key)]
        subprocess.run([*command, "-out", self.certificate], check=True, capture_output=True, timeout=PATIENCE)
        store.write_text(self.key.read_text() + self.certificate.read_text())

        self.node = KafkaNode(directory, secrets.token_hex(11), 1, {1: controller}, SETTINGS)
        secured = f"SASL_SSL://{self.sasl_address},SSL://{self.mutual_tls_address}"
        self.node.settings["listeners"] = f"{self.node.defaults['listeners']},{secured}"
        self.node.settings |= {"ssl.keystore.location": store, "ssl.truststore.location": self.certificate}
        super().__init__(self.node.address, self.node)

    @contextlib.contextmanager
    def reconfigured(self, settings: Config) -> Iterator[None]:
        """Restarts with these settings, and afterwards with the usual ones. `None` removes one."""
        usual = self.node.settings
        try:
            self._restart({name: value for name, value in {**usual, **settings}.items() if value is not None})
            yield
        finally:
            self._restart(usual)

    def _restart(self, settings: Config) -> None:
        self.node.stop()
        self.node.settings = dict(settings)
        self.node.start()


@contextlib.contextmanager
def running_kafka(directory: Path) -> Iterator[Kafka]:
    kafka = Kafka(directory)
    kafka.node.format()
    with kafka.node:
        yield kafka
