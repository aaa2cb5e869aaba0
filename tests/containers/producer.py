"""A Kafka producer that prints the partition, offset and key of each confirmed record, until its input ends.

Usage: producer.py TOPIC PARTITIONS VALUE_BYTES
"""

import os
import select
import sys
from pathlib import Path

from confluent_kafka import KafkaError, Message, Producer
from timeouts import bound

INTERVAL_SECONDS = 0.02
RECORDS_MAX = 50_000
UNCONFIRMED_MAX = 500


def main(topic: str, partitions: int, value_bytes: int) -> None:
    errors = []

    def report(error: KafkaError | None, message: Message) -> None:
        if error:
            errors.append(error)
        else:
            print(message.partition(), message.offset(), (message.key() or b"").decode(), flush=True)

    producer = Producer(
        {
            "bootstrap.servers": os.environ["LOCKGATE_SERVER"],
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": "$key",
            "sasl.password": Path(os.environ["LOCKGATE_API_KEY_FILE"]).read_text().strip(),
            "enable.idempotence": True,
            "reconnect.backoff.max.ms": 500,
        }
    )
    sent = 0
    while sent < RECORDS_MAX and not select.select([sys.stdin], [], [], INTERVAL_SECONDS)[0]:
        producer.poll(0)
        if len(producer) < UNCONFIRMED_MAX:
            value = os.urandom(value_bytes)
            producer.produce(topic, value, str(sent), partition=sent % partitions, on_delivery=report)
            sent += 1
    unconfirmed = producer.flush(bound(60))
    if errors or unconfirmed:
        sys.exit(f"{unconfirmed} records are unconfirmed, and {len(errors)} failed: {errors[:3]}")


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
