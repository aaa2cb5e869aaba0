"""The five Kafka clients as child processes with one interface. clients/README.md describes their options."""

import itertools
import json
import os
import re
import subprocess
import sys
from pathlib import Path

from clients.librdkafka import properties

from .records import Record
from .waiting import PATIENCE, unique, until

PROGRAMS = Path(__file__).parent.parent / "clients"
COMMANDS = {
    "confluent-kafka": [sys.executable, "-m", "clients.with_confluent"],
    "kafka-python": [sys.executable, "-m", "clients.with_kafka_python"],
    "aiokafka": [sys.executable, "-m", "clients.with_aiokafka"],
    "kafkajs": ["node", "--no-warnings", PROGRAMS / "with_kafkajs.js"],
}
CLIENTS = ["kcat", *COMMANDS]


class ClientError(Exception):
    """A client exited with an error."""


class Process:
    """A client program. Its output goes to files, which remain after a failure."""

    def __init__(self, directory, client, options):
        self.name, self.options = unique(f"{client}-{options['role']}"), options
        self.out, self.err = directory / f"{self.name}.out", directory / f"{self.name}.err"
        self.parsed, self.parsed_bytes = [], 0
        with self.out.open("w") as out, self.err.open("w") as err:
            command = self.command(client)
            self.process = subprocess.Popen(command, cwd=PROGRAMS.parent, stdin=subprocess.PIPE, stdout=out, stderr=err)

    def command(self, client):
        return [*COMMANDS[client], json.dumps(self.options)]

    def encode(self, record):
        return json.dumps(record.to_json()).encode() + b"\n"

    def lines(self):
        """Parses the complete lines that are new, and returns all."""
        with self.out.open("rb") as out:
            out.seek(self.parsed_bytes)
            for line in out.read().split(b"\n")[:-1]:
                self.parsed.append(json.loads(line.decode(errors="surrogateescape")))
                self.parsed_bytes += len(line) + 1
        return self.parsed

    def events(self, kind):
        return [line[kind] for line in self.lines() if kind in line]

    def records(self):
        return [Record.from_json(fields) for fields in self.events("record")]

    def assignments(self):
        """The partitions that the member owned after each change."""
        owned, history = set(), []
        for kind, partitions in self.events("rebalance"):
            owned = owned | set(partitions) if kind == "assigned" else owned - set(partitions)
            history.append(owned)
        return history

    def assignment(self):
        self.check()
        return (self.assignments() or [set()])[-1]

    def errors(self):
        return self.err.read_text(errors="replace")

    def report(self):
        return f"{self.name} ({self.err}):\n{self.errors()[-2000:]}"

    def check(self):
        if self.process.poll():
            raise ClientError(f"exit code {self.process.returncode} of {self.report()}")

    def until(self, condition):
        return until(lambda: condition() or self.check(), self.report)

    def request(self, *command):
        """Runs one command of the role `transact`. The program exits if the command fails."""
        done = len(self.events("done"))
        self.process.stdin.write(json.dumps(command).encode() + b"\n")
        self.process.stdin.flush()
        self.until(lambda: len(self.events("done")) > done)

    def send(self, records):
        try:
            self.process.stdin.write(b"".join(map(self.encode, records)))
            self.process.stdin.flush()
        except BrokenPipeError:
            self.wait()
            raise

    def wait(self):
        until(lambda: self.process.poll() is not None, self.report)
        self.check()

    def finish(self):
        """Ends a producer's input, and waits until every record is acknowledged."""
        self.process.stdin.close()
        self.wait()

    def stop(self):
        """Closes a consumer gracefully."""
        self.process.terminate()
        self.wait()

    def kill(self):
        self.process.kill()
        self.process.wait(PATIENCE)


class Kcat(Process):
    def command(self, client):
        options, topic = self.options, self.options["topic"]
        command = ["kcat", "-b", options["address"], "-m", str(int(PATIENCE))]
        command += [f"-X{name}={value}" for name, value in properties(options).items()]
        if options.get("outage"):
            command.append("-E")
        if options["role"] == "offset":
            return [*command, "-Q", "-t", f"{topic}:0:{options['timestamp']}"]
        if options["role"] == "consume":
            return [*command, "-J", "-u", "-G", options["group"], topic]
        for name, value in options.get("headers", ()):
            command += ["-H", name if value is None else name.encode() + b"=" + value]
        return [*command, "-P", "-Z", "-K", "\t", "-t", topic]

    def encode(self, record):
        return (record.key or b"") + b"\t" + (record.value or b"") + b"\n"

    def events(self, kind):
        if kind == "result":
            return [int(self.out.read_text().split()[-1])]
        if kind == "rebalance":
            changes = re.findall(r"^% Group \S+ rebalanced(.*)\n", self.errors(), re.MULTILINE)
            return [
                ("assigned" if "assign" in change else "revoked", [int(p) for p in re.findall(r"\[(\d+)\]", change)])
                for change in changes
            ]
        return []

    def records(self):
        def raw(text):
            return None if text is None else text.encode(errors="surrogateescape")

        def record(line):
            flat = line.get("headers", [])
            headers = tuple(zip(flat[::2], map(raw, flat[1::2]), strict=True))
            return Record(
                raw(line["key"]), raw(line["payload"]), headers, line["ts"], line["partition"], line["offset"]
            )

        return [record(line) for line in self.lines()]


class Clients:
    """Starts clients, and kills those that are left at the end of a test."""

    def __init__(self, directory):
        self.directory, self.processes = directory, []

    def close(self):
        for process in self.processes:
            process.kill()

    def start(self, client, cluster, role, topic, **options):
        options |= {"address": cluster.address, "role": role, "topic": topic}
        options["debug"] = "LOCKGATE_KAFKA_DEBUG" in os.environ
        process = (Kcat if client == "kcat" else Process)(self.directory, client, options)
        self.processes.append(process)
        return process

    def member(self, client, cluster, topic, group, **options):
        return self.start(client, cluster, "consume", topic, group=group, **options)

    def write(self, client, cluster, topic, records, **options):
        # kcat takes headers as arguments, so it runs once for each set of them.
        runs = itertools.groupby(records, lambda record: {"headers": record.headers} if client == "kcat" else {})
        for headers, run in runs:
            producer = self.start(client, cluster, "produce", topic, **options, **headers)
            producer.send(run)
            producer.finish()

    def read(self, client, cluster, topic, count, **options):
        """Reads a topic in a new group."""
        member = self.member(client, cluster, topic, unique("reader"), quick=True, **options)
        member.until(lambda: len(member.records()) >= count)
        member.kill()
        return member.records()

    def call(self, client, cluster, role, topic, **options):
        process = self.start(client, cluster, role, topic, **options)
        process.wait()
        return process.events("result")


def wait_balanced(members, partitions):
    """Waits until every member owns a partition, and every partition has exactly one owner."""

    def balanced():
        owned = [member.assignment() for member in members]
        return all(owned) and sorted(itertools.chain(*owned)) == list(range(partitions))

    until(balanced, lambda: "\n".join(f"{member.assignments()} {member.report()}" for member in members))


def received(members):
    return sorted(record.value for member in members for record in member.records())


def wait_received(members, records):
    wanted = {record.value for record in records}

    def complete():
        for member in members:
            member.check()
        return wanted <= set(received(members))

    until(
        complete, lambda: f"{len(wanted - set(received(members)))} missing\n" + "\n".join(m.report() for m in members)
    )
