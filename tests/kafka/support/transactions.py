"""A transactional producer made of single requests, in the protocol from before or after KIP-890."""

import collections
import contextlib

from .waiting import unique, until
from .wire import Wire, batch, batches

READ_UNCOMMITTED, READ_COMMITTED = 0, 1
TRANSACTION_KEY, LATEST = 1, -1
# NOT_LEADER_OR_FOLLOWER, the three errors of an unavailable coordinator, NOT_ENOUGH_REPLICAS, CONCURRENT_TRANSACTIONS.
RETRIABLE = {6, 14, 15, 16, 19, 51}
# Before KIP-890, a client adds partitions itself and keeps its epoch.
OLD = {"Produce": 9, "AddPartitionsToTxn": 3, "AddOffsetsToTxn": 3, "TxnOffsetCommit": 3, "EndTxn": 3}
NEW = {"Produce": 12, "TxnOffsetCommit": 5, "EndTxn": 5}


def error_codes(message):
    """The error codes at every level of a response."""
    for name, field in message.fields.items():
        value = getattr(message, name)
        if name.endswith("error_code"):
            yield value
        for item in value or [] if field.is_struct_array() else []:
            yield from error_codes(item)


def error_of(response):
    return next(filter(None, error_codes(response)), 0)


def settled(request):
    """Repeats a request as clients do, and returns the first response without a retriable error."""
    responses = []

    def is_final():
        responses.append(request())
        return RETRIABLE.isdisjoint(error_codes(responses[-1]))

    until(is_final, lambda: responses[-1])
    return responses[-1]


class Brokers(contextlib.ExitStack):
    """Connections to the leaders and coordinators of a cluster."""

    def __init__(self, address, login=None):
        super().__init__()
        self.wires, self.login = {}, login
        self.bootstrap = self.at(address.split(",")[0])

    def at(self, address):
        if address not in self.wires:
            self.wires[address] = self.enter_context(Wire(address))
            assert not self.login or self.wires[address].login(*self.login).error_code == 0
        return self.wires[address]

    def coordinator(self, key, key_type=0):
        found = settled(lambda: self.bootstrap.call("FindCoordinator", 3, key=key, key_type=key_type))
        assert found.error_code == 0, found
        return self.at(f"{found.host}:{found.port}")

    def leader(self, topic, partition=0):
        def find():
            metadata = self.bootstrap.call("Metadata", topics=[{"name": topic}], allow_auto_topic_creation=False)
            ids = [one.leader_id for one in metadata.topics[0].partitions if one.partition_index == partition]
            return [f"{broker.host}:{broker.port}" for broker in metadata.brokers if broker.node_id in ids]

        return self.at(until(find)[0])

    def end_offset(self, topic, isolation, partition=0):
        topics = [{"name": topic, "partitions": [{"partition_index": partition, "timestamp": LATEST}]}]
        fields = {"replica_id": -1, "isolation_level": isolation, "topics": topics}
        response = settled(lambda: self.leader(topic, partition).call("ListOffsets", **fields))
        assert error_of(response) == 0, response
        return response.topics[0].partitions[0].offset

    def wait_stable(self, topic, offset, partition=0):
        """A coordinator responds to EndTxn before the partitions have their markers."""
        until(lambda: self.end_offset(topic, READ_COMMITTED, partition) == offset)

    def read(self, topic, isolation, partition=0):
        """The values that a consumer of this isolation level gets."""
        offset, end, values, aborting = 0, self.end_offset(topic, isolation, partition), [], set()

        def has_reached_end():
            nonlocal offset
            wanted = [{"partition": partition, "fetch_offset": offset, "partition_max_bytes": 1 << 20}]
            fields = {"replica_id": -1, "max_wait_ms": 100, "min_bytes": 1, "max_bytes": 1 << 20}
            fields |= {"isolation_level": isolation, "topics": [{"topic": topic, "partitions": wanted}]}
            response = settled(lambda: self.leader(topic, partition).call("Fetch", 12, **fields))
            assert error_of(response) == 0, response
            [result] = response.responses[0].partitions
            aborted = {(one.producer_id, one.first_offset) for one in result.aborted_transactions or []}
            for one in batches(result.records or b""):
                if one.is_control_batch:
                    aborting.discard(one.producer_id)
                elif (one.producer_id, one.base_offset) in aborted:
                    aborting.add(one.producer_id)
                elif one.producer_id not in aborting:
                    values.extend(record.value for record in one)
                offset = one.next_offset
            return offset >= end

        until(has_reached_end, lambda: f"the reader is at offset {offset} of {end}")
        return values

    def group_offset(self, group, topic, require_stable=True):
        """The error code and the offset of partition 0."""
        fields = {"group_id": group, "topics": [{"name": topic, "partition_indexes": [0]}]}
        response = settled(
            lambda: self.coordinator(group).call("OffsetFetch", 7, require_stable=require_stable, **fields)
        )
        return error_of(response), response.topics[0].partitions[0].committed_offset


class Producer:
    """Methods return the final response. `versions` selects the protocol; other APIs use their highest version."""

    def __init__(self, brokers, versions, name=None):
        self.brokers, self.versions, self.name = brokers, versions, name or unique("transaction")
        self.id = self.epoch = -1
        self.sequences = collections.Counter()

    @property
    def identity(self):
        return {"producer_id": self.id, "producer_epoch": self.epoch}

    def call(self, api, find_broker=None, /, **fields):
        find_broker = find_broker or (lambda: self.brokers.coordinator(self.name, TRANSACTION_KEY))
        return settled(lambda: find_broker().call(api, self.versions.get(api), **fields))

    def init(self, timeout_ms=60_000, **identity):
        fields = {"transactional_id": self.name, "transaction_timeout_ms": timeout_ms}
        return self._adopt(self.call("InitProducerId", **fields, **identity))

    def add(self, topic, *partitions):
        fields = {"transactional_id": self.name, **self.identity, "topics": [{"name": topic, "partitions": partitions}]}
        return self.call("AddPartitionsToTxn", **{f"v3_and_below_{name}": value for name, value in fields.items()})

    def produce(self, topic, values, partition=0):
        sequence = self.sequences[topic, partition, self.id, self.epoch]
        records = batch(values, producer=(self.id, self.epoch), sequence=sequence, transactional=True)

        def request():
            wire = self.brokers.leader(topic, partition)
            sent = wire.send_produce(topic, records, self.versions["Produce"], partition, transactional_id=self.name)
            return wire.receive(*sent)

        response = settled(request)
        self.sequences[topic, partition, self.id, self.epoch] += 0 if error_of(response) else len(values)
        return response

    def write(self, topic, values, partition=0):
        """Adds the partition if the protocol requires that, and writes to it. Both must succeed."""
        if self.versions["Produce"] < NEW["Produce"]:
            succeed(self.add(topic, partition))
        succeed(self.produce(topic, values, partition))

    def add_group(self, group):
        return self.call("AddOffsetsToTxn", transactional_id=self.name, group_id=group, **self.identity)

    def commit_offset(self, group, topic, offset, **member):
        topics = [{"name": topic, "partitions": [{"partition_index": 0, "committed_offset": offset}]}]
        fields = {"transactional_id": self.name, "group_id": group, "topics": topics, **self.identity, **member}
        return self.call("TxnOffsetCommit", lambda: self.brokers.coordinator(group), **fields)

    def send_offset(self, group, topic, offset):
        """Like `write`, for a group's offset."""
        if self.versions["TxnOffsetCommit"] < NEW["TxnOffsetCommit"]:
            succeed(self.add_group(group))
        succeed(self.commit_offset(group, topic, offset))

    def end(self, commits):
        response = self.call("EndTxn", transactional_id=self.name, committed=commits, **self.identity)
        return self._adopt(response) if self.versions["EndTxn"] >= NEW["EndTxn"] else response

    def describe(self):
        return self.call("DescribeTransactions", transactional_ids=[self.name])

    def wait_state(self, state):
        until(lambda: self.describe().transaction_states[0].transaction_state == state, self.describe)

    def _adopt(self, response):
        if response.error_code == 0:
            self.id, self.epoch = response.producer_id, response.producer_epoch
        return response


def succeed(response):
    assert error_of(response) == 0, response
    return response


def start(brokers, versions, name=None, timeout_ms=60_000):
    producer = Producer(brokers, versions, name)
    succeed(producer.init(timeout_ms))
    return producer
