"""One interface to a queue over each protocol. Records, messages and options have the names of the HTTP API."""

import itertools
import os
import struct

from . import native
from .api import failure, receipts, topic_name, unique
from .native import Fields, RefusedError

ACTIONS = ["ack", "requeue", "retry", "fail"]
OPTION_HEADERS = {
    "delay_ms": "lockgate-delay-ms",
    "ttl_ms": "lockgate-ttl-ms",
    "priority": "lockgate-priority",
    "dedup_id": "lockgate-dedup-id",
}


class HttpWorker:
    def __init__(self, broker, queue, group="default"):
        self.api, self.queue, self.group, self.name = broker.admin, queue, f"groups/{group}", unique("worker")

    def _post(self, route, **body):
        response = self.api.send("POST", f"{self.queue}/{route}", body)
        if not response.ok:
            raise RefusedError(*failure(response))
        return response.json()

    def publish(self, *records, partition=0):
        """Returns each record's offset, and whether it was a repeat."""
        items = self._post("records", records=[{"partition": partition, **one} for one in records])["items"]
        return [(one["offset"], one.get("duplicate", False)) for one in items]

    def poll(self, count=1):
        return self._post(f"{self.group}/lease", max_messages=count, wait_ms=100, worker=self.name)["items"]

    def settle(self, message, action="ack", **options):
        """Returns whether the lease was live, as does `extend`."""
        return not self._post(f"{self.group}/settle", receipts=[message["receipt"]], action=action, **options)["stale"]

    def extend(self, message, lease_ms):
        return not self._post(f"{self.group}/extend", receipts=[message["receipt"]], lease_ms=lease_ms)["stale"]

    def cancel(self, offset, partition=0):
        return self._post(f"{self.group}/cancel", partition=partition, offset=offset)["discarded"]

    def crash(self, running, held):
        """The broker notices only the expiry of the leases, which this brings forward."""
        self._post(f"{self.group}/extend", receipts=receipts(held), lease_ms=1)


class NativeWorker:
    """Subscribes like the Rust client. Between polls, its prefetch is 0."""

    def __init__(self, broker, queue, group="default"):
        self.connection, self.group, self.member = native.Connection(broker), group, os.urandom(8)
        topic = Fields(self.connection.call(native.TOPOLOGY, {1: topic_name(queue)})[3])
        self.topic, self.version, self.ids = topic[3], topic[5], itertools.count(1)
        self.next_tags = dict.fromkeys(range(len(broker.admin.items(f"{queue}/partitions"))), 0)

    def publish(self, *records, partition=0):
        def headers(record):
            given = {one["name"]: one["value"] for one in record.get("headers", [])}
            return given | {name: str(record[option]) for option, name in OPTION_HEADERS.items() if option in record}

        batch = native.batch([(one.get("key"), one.get("value"), headers(one)) for one in records])
        ok = self.connection.call(native.PUBLISH, {1: self.topic, 2: partition, 4: self.version}, batch)
        repeats, offsets = dict(struct.iter_unpack("<IQ", ok.payload)), itertools.count(ok[2])
        return [(repeats[at], True) if at in repeats else (next(offsets), False) for at in range(len(records))]

    def _subscribe(self, prefetch):
        """Returns the partitions by subscription id."""
        work = {1: self.group, 2: self.member, 3: prefetch, 5: True, 6: True}
        partitions = {next(self.ids): partition for partition in self.next_tags}
        for subscription, partition in partitions.items():
            start = {3: self.next_tags[partition]}
            self.connection.call(native.SUBSCRIBE, {1: subscription, 2: self.topic, 3: partition, 4: start, 8: work})
        return partitions

    def poll(self, count=1):
        partitions, messages = self._subscribe(100), []
        while len(messages) < count and (delivery := self.connection.delivery(0.02 if messages else 0.1)):
            if (partition := partitions.get(delivery[1])) is None:
                continue
            leases = Fields(delivery[6])
            for at, offset in enumerate(leases.packed(3)[: count - len(messages)]):
                flags = {"attempt": leases.packed(4)[at], "redelivered": bool(leases.packed(5)[at])}
                lease = {"tag": leases[1] + at, "lease_ms": leases[2], "fencing": leases[6] + at}
                announce = leases.packed(7)[at] if leases[7] else flags["attempt"] > 1
                messages.append({"partition": partition, "offset": offset, "announce": announce, **flags, **lease})
                self.next_tags[partition] = lease["tag"] + 1
        self._subscribe(0)
        return messages

    def _is_live(self, op, message, fields):
        target = {1: self.topic, 2: message["partition"], 3: self.group, 4: self.member}
        return not self.connection.call(op, target | fields)[1]

    def settle(self, message, action="ack", delay_ms=None, error=None):
        fields = {5: ACTIONS.index(action), 6: message["tag"], 7: delay_ms, 8: error}
        return self._is_live(native.SETTLE, message, fields)

    def extend(self, message, lease_ms):
        return self._is_live(native.EXTEND, message, {5: message["tag"], 6: lease_ms})

    def cancel(self, offset, partition=0):
        return self.connection.call(native.DISCARD, {1: self.topic, 2: partition, 3: self.group, 4: offset})[1]

    def crash(self, running, held):
        if running["announce"]:
            self.extend(running, 0)
        self.connection.socket.close()
