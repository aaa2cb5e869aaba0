"""The tested clients. The manual's tables are generated from these definitions."""

import os
import sys
from dataclasses import dataclass
from pathlib import Path

from confluent_kafka import libversion
from reference.kafka import java

import pins
from terms import Mode, Protocol

SOURCES = Path(__file__).parent / "programs"
# Where install.sh has put the compiled programs. The check of the manual does without them.
BUILT = Path(os.environ.get("LOCKGATE_MATRIX_PROGRAMS", ""))


@dataclass(frozen=True)
class Client:
    name: str
    protocol: Protocol
    version: str
    command: list[object]
    # For the manual, if it differs from the name.
    title: str = ""
    modes: tuple[Mode, ...] = ()
    # What the program sets beyond addresses, a mode, a group that starts at the earliest record, a rack and confirms.
    changed_defaults: str = "None"
    # For the manual: what the Kafka suite does not cover, because the client lacks it.
    lacks: str = ""


def python(program: str) -> list[object]:
    return [sys.executable, SOURCES / f"with_{program}.py"]


def node(program: str) -> list[object]:
    return ["node", SOURCES / f"with_{program}.mjs"]


def jvm(directory: str, main_class: str) -> list[object]:
    # Spring's jars include SLF4J without a binding, which would discard the log.
    logging = "-Dorg.apache.commons.logging.LogFactory=org.apache.commons.logging.impl.LogFactoryImpl"
    times = "-Dorg.slf4j.simpleLogger.showDateTime=true"
    return [*java(BUILT / directory / "jars", BUILT / directory / "classes"), logging, times, main_class]


def go(client: str) -> list[object]:
    return [BUILT / "go-clients", client]


KAFKA, REDIS, AMQP = Protocol
ALL_MODES = tuple(Mode)
KAFKA_3 = pins.find("shared/reference/install.sh", r"^KAFKA_3_VERSION=(\S+)")
KAFKA_4 = pins.find("shared/reference/install.sh", r"^KAFKA_VERSION=(\S+)")
# The versions of kcat and redis-cli are those of Debian 12.
CLIENTS = (
    Client("java-3", KAFKA, KAFKA_3, jvm("java-3", "WithKafka"), "Java client"),
    Client("java-4", KAFKA, KAFKA_4, jvm("java-4", "WithKafka"), "Java client"),
    Client(
        "kcat",
        KAFKA,
        "1.7.1, with librdkafka 2.0.2",
        python("kcat"),
        changed_defaults="`enable.idempotence=true`; `-E`, so that it outlives its connections",
        lacks="OAUTHBEARER with a given token",
    ),
    Client(
        "confluent-kafka",
        KAFKA,
        f"{pins.pypi('confluent-kafka')}, with librdkafka {libversion()[0]}",
        python("confluent_kafka"),
        "confluent-kafka for Python",
    ),
    Client("kafka-python", KAFKA, pins.pypi("kafka-python"), python("kafka_python")),
    Client(
        "aiokafka",
        KAFKA,
        pins.pypi("aiokafka"),
        python("aiokafka"),
        changed_defaults="`acks=all`",
        lacks="Cooperative rebalancing",
    ),
    Client(
        "kafkajs",
        KAFKA,
        pins.npm("kafka", "kafkajs"),
        node("kafkajs"),
        "KafkaJS",
        changed_defaults="With a rack, `metadataMaxAge: 5000`",
        lacks="Cooperative rebalancing, static members, codecs other than gzip",
    ),
    Client(
        "sarama", KAFKA, pins.go("kafka/apps/programs", "sarama"), go("sarama"), "Sarama", changed_defaults="`acks=all`"
    ),
    Client("franz-go", KAFKA, pins.go("kafka/apps/programs", "franz-go"), go("franz-go")),
    Client("redis-cli", REDIS, "7.0", python("redis_cli"), modes=(Mode.STANDALONE,)),
    Client("redis-py", REDIS, pins.pypi("redis"), python("redis_py"), modes=ALL_MODES),
    Client("ioredis", REDIS, pins.npm("redis", "ioredis"), node("ioredis"), modes=ALL_MODES),
    Client("node-redis", REDIS, pins.npm("redis/apps", "redis"), node("node_redis"), modes=ALL_MODES),
    Client(
        "lettuce",
        REDIS,
        pins.maven("redis/apps/spring", "lettuce-core"),
        jvm("lettuce", "WithLettuce"),
        "Lettuce",
        ALL_MODES,
    ),
    Client(
        "redisson",
        REDIS,
        pins.maven("matrix/programs/java", "redisson"),
        jvm("redisson", "WithRedisson"),
        "Redisson",
        ALL_MODES,
        changed_defaults="For Sentinel behind one address, `checkSentinelsList: false`",
    ),
    Client(
        "rueidis", REDIS, pins.go("redis/apps/go", "rueidis"), go("rueidis"), modes=(Mode.STANDALONE, Mode.SENTINEL)
    ),
    Client("pika", AMQP, pins.pypi("pika"), python("pika")),
    Client("amqplib", AMQP, pins.npm("amqp", "amqplib"), node("amqplib")),
    Client("amqp091-go", AMQP, pins.go("amqp/apps/go", "amqp091-go"), go("amqp091-go")),
    Client(
        "spring-amqp",
        AMQP,
        pins.maven("amqp/apps/spring", "spring-rabbit"),
        jvm("spring-amqp", "WithSpring"),
        "Spring AMQP",
    ),
    Client("celery", AMQP, pins.pypi("celery"), python("celery"), "Celery"),
)
