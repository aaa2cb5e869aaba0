"""A program that runs one librdkafka producer per partition, each with one batch in flight."""

import argparse
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from threading import Event

from confluent_kafka import KafkaError, Producer

from harness.process import BenchError


def produce(options: argparse.Namespace, stopped: Event, partition: int) -> None:
    def check(error: KafkaError | None, _: object) -> None:
        if error:
            raise BenchError(f"a produce to partition {partition} failed: {error}")

    try:
        # Only full batches are sent, so their size does not depend on scheduling.
        batching = {"batch.num.messages": options.batch_records, "linger.ms": 1000}
        producer = Producer({"bootstrap.servers": options.address, **batching})
        producer.list_topics(options.topic, options.seconds)
        value = b"x" * options.size
        deadline = time.monotonic() + options.seconds
        while time.monotonic() < deadline and not stopped.is_set():
            for _ in range(options.batch_records):
                producer.produce(options.topic, value, partition=partition, on_delivery=check)
            producer.flush(options.seconds)
    finally:
        stopped.set()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("address")
    parser.add_argument("topic")
    for name in ("--partitions", "--batch-records", "--size", "--seconds"):
        parser.add_argument(name, type=int, required=True)
    options = parser.parse_args()
    with ThreadPoolExecutor(options.partitions) as pool:
        list(pool.map(partial(produce, options, Event()), range(options.partitions)))


if __name__ == "__main__":
    main()
