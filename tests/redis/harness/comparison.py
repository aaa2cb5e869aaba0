"""Sends the same commands to two servers, and collects every distinct difference between their replies.

Replies are the pairs of `Connection.typed`, so the types of RESP 2 and 3 are compared too.
"""

import re
import time
from collections import Counter

from .commands import INVALID_TIMES, MAX, SCRIPTS
from .resp import Error, encode, to_bytes
from .streams import HOUR_MS

# Units per second of the replies that depend on when a command ran.
TIMES = {b"TTL": 1, b"PTTL": 1000, b"EXPIRETIME": 1, b"PEXPIRETIME": 1000}
# The elements per entry of the replies that have no order.
UNORDERED = dict.fromkeys(b"SMEMBERS SINTER SUNION SDIFF HKEYS HVALS KEYS".split(), 1) | {b"HGETALL": 2}
# Their values describe the server.
DESCRIPTIONS = ([b"INFO"], [b"TIME"], [b"COMMAND"], [b"CLIENT", b"INFO"], [b"CLIENT", b"ID"])
CHECK_ARGUMENTS_FIRST = re.compile(rb"LINDEX|LSET|[HSZ]SCAN|Z(UNION|INTER|DIFF)(STORE|CARD)?")
READ_ONLY = "not allowed from read-only scripts"
# A stream command with two mistakes can report either.
INVALID_STREAM_ARGUMENT = re.compile(
    "ERR (Invalid|Unrecognized|Unbalanced|The . ID|timeout is|value |syntax|unknown subcommand|.* with BLOCK)"
)
FOUND_FIRST_BY_REDIS = re.compile(f"^NOGROUP|^WRONGTYPE|no such key|requires the key to exist|with BLOCK|{READ_ONLY}")


def plain(reply):
    return [plain(one) for one in reply[1]] if isinstance(reply[1], list) else reply[1]


def markers(reply):
    return reply[0] + b"".join(map(markers, reply[1])) if isinstance(reply[1], list) else reply[0]


def entries(items, width):
    return sorted((tuple(items[at : at + width]) for at in range(0, len(items), width)), key=repr)


def effective(command):
    """The command whose reply a script passes on, or the command itself. Its name is in upper case."""
    if command[0].upper().startswith(b"EVAL") and len(command) > 3 and command[2].isdigit():
        command = command[3 + int(command[2]) :] or command
    return [command[0].upper(), *command[1:]]


def without_negative_zero(reply):
    marker, value = reply
    if isinstance(value, list):
        return marker, [without_negative_zero(one) for one in value]
    return marker, b"0" if value == b"-0" else value


def in_hours(reply, label=None):
    """A reply to XINFO or XPENDING with its times rounded, and without the shape of Redis's radix tree."""
    marker, value = reply
    if isinstance(value, list):
        is_pending_entry = markers(reply) == b"*$$::"
        labels = [None, None, b"idle", None] if is_pending_entry else [None, *(one[1] for one in value)]
        return marker, list(map(in_hours, value, labels, strict=False))
    if label in (b"radix-tree-keys", b"radix-tree-nodes"):
        return marker, None
    if marker == b":" and value > 10**12:
        return marker, f"{round((time.time() * 1000 - value) / HOUR_MS)} hours ago"
    if marker == b":" and value >= 0 and label in (b"idle", b"inactive"):
        return marker, round(value / HOUR_MS)
    return reply


def is_known_difference(command, ours, theirs):
    """The errors that docs/reference/redis.md lists as different from Redis's."""
    if command[0] == b"PFCOUNT" and READ_ONLY in str(theirs):
        return True
    if not isinstance(ours, Error):
        return False
    match command[0]:
        case b"INCRBYFLOAT" if command[-1] in (b"inf", b"-inf"):
            return isinstance(theirs, Error) and ours.text == "ERR value is not a valid float"
        case b"GETEX" if command[-1] in map(to_bytes, [*INVALID_TIMES, MAX]):
            # Redis checks the time only if the key exists.
            return theirs is None and ours.text.startswith(("ERR invalid expire time", "ERR value is not an integer"))
        case b"XREADGROUP" if all("$ ID is meaningless" in str(one) for one in (ours, theirs)):
            # The advice after the colon is in our own words.
            return ours.text.partition(":")[0] == theirs.text.partition(":")[0]
        case name if name.startswith(b"X") and INVALID_STREAM_ARGUMENT.match(ours.text):
            if isinstance(theirs, Error):
                return bool(FOUND_FIRST_BY_REDIS.search(theirs.text))
            return name in (b"XACK", b"XDEL") and theirs == 0
        case name if CHECK_ARGUMENTS_FIRST.fullmatch(name):
            is_invalid = re.match("ERR (syntax error|value is not an integer|weight value|LIMIT can't)", ours.text)
            if isinstance(theirs, Error):
                return bool(is_invalid) and theirs.text.startswith(("WRONGTYPE", "ERR no such key"))
            return bool(is_invalid) and theirs in (None, [b"0", []])
    return False


class Report:
    """Differences are the same if their command and their kinds of replies are. The first example of each is kept."""

    def __init__(self):
        self.examples, self.counts, self.answered = {}, Counter(), set()

    def add(self, name, ours, theirs, context):
        def kind(reply):
            return re.sub(r"'.*?'| script: .*|\d+", "", reply[1].text) if isinstance(reply[1], Error) else reply[0]

        key = (name, kind(ours), kind(theirs))
        self.counts[key] += 1
        sides = [("Lockgate", ours), ("Redis", theirs)]
        # Long replies are shown from shortly before their first difference.
        pairs = enumerate(zip(repr(plain(ours)), repr(plain(theirs)), strict=False))
        start = next((max(0, at - 150) for at, (one, other) in pairs if one != other), 0)
        lines = [f"  {side}: {markers(reply)[:12].decode()} {repr(plain(reply))[start:]:.300}" for side, reply in sides]
        self.examples.setdefault(key, "\n".join([context[0], *lines, *context[1:]]))

    def __str__(self):
        examples = (f"{self.counts[key]} like {example}" for key, example in self.examples.items())
        return "\n\n".join([f"{len(self.examples)} distinct differences", *examples])


class Comparison:
    """A connection to each server. `deadlines` are the absolute expiry times in use, which must match exactly."""

    def __init__(self, ours, theirs, report, seed, deadlines=()):
        self.sides, self.report, self.seed, self.deadlines = (ours, theirs), report, seed, deadlines
        self.history, self.start = [], time.monotonic()
        self.readers = {one[0].upper() for one in theirs.call("COMMAND") if "readonly" in one[2]}
        self.compare([[b"SCRIPT", b"LOAD", script] for script in SCRIPTS])

    def exchange(self, commands):
        """Each server's replies."""
        for side in self.sides:
            side.send(b"".join(encode(*command) for command in commands))
        return [[side.typed() for _ in commands] for side in self.sides]

    def agree(self, command, ours, theirs):
        name, (our_marker, our_value), (their_marker, their_value) = command[0], ours, theirs
        if ours == theirs or is_known_difference(command, plain(ours), plain(theirs)):
            return True
        if our_marker != their_marker or type(our_value) is not type(their_value) or isinstance(our_value, Error):
            return False
        if name == b"HELLO":
            return markers(ours) == markers(theirs) and our_value[::2] == their_value[::2]
        if any(command[: len(start)] == start for start in DESCRIPTIONS):
            return markers(ours) == markers(theirs)
        if name in TIMES and isinstance(their_value, int) and their_value > 0:
            scale = TIMES[name]
            is_absolute = any(abs(their_value * 1000 // scale - one) <= 1000 for one in self.deadlines)
            return not is_absolute and abs(our_value - their_value) <= (time.monotonic() - self.start + 2) * scale
        width = 1 if name == b"PUBSUB" and command[1].endswith(b"CHANNELS") else UNORDERED.get(name)
        if width and isinstance(their_value, list):
            return entries(our_value, width) == entries(their_value, width)
        return name.startswith((b"Z", b"BZ")) and ours == without_negative_zero(theirs)

    def differ(self, command, ours, theirs, place=""):
        keys = {word for word in command[1:] if b"{" in word} or set(command[1:2])
        related = [f"    {one!s:.160} -> {reply!r:.60}" for one, reply in self.history if keys & set(one[1:])]
        context = [f"{command!s:.300}{place}, seed {self.seed}", "  Redis's earlier replies:", *related[-4:]]
        self.report.add(effective(command)[0], ours, theirs, context)

    def compare(self, commands):
        """Returns false if the servers' contents may differ now. The later replies are then ignored."""
        commands, queued = [list(map(to_bytes, command)) for command in commands], []
        for command, ours, theirs in zip(commands, *self.exchange(commands), strict=True):
            name, results, place = command[0].upper(), [(command, ours, theirs)], ""
            if theirs[1] == "QUEUED":
                queued.append(command)
            elif name == b"MULTI":
                queued = []
            elif name == b"EXEC" and all(isinstance(one[1], list) for one in (ours, theirs)):
                self.report.answered.add(name)
                if len(ours[1]) == len(theirs[1]):
                    results, place = zip(queued, ours[1], theirs[1], strict=True), " in MULTI"
            if not all(self.check(*result, place) for result in results):
                return False
        return True

    def check(self, command, ours, theirs, place):
        inner = effective(command)
        if inner[0] in (b"XINFO", b"XPENDING"):
            ours, theirs = in_hours(ours), in_hours(theirs)
        is_same = self.agree(inner, ours, theirs)
        if not is_same:
            self.differ(command, ours, theirs, place)
        if theirs[1] != "QUEUED":
            self.history.append((command, plain(theirs)))
            if not isinstance(theirs[1], Error):
                self.report.answered.add(command[0].upper())
        changes_nothing = inner[0] in self.readers or inner[0] in (b"INFO", b"CLIENT") or ours[0] == theirs[0] == b"-"
        return is_same or (changes_nothing and theirs[1] != "QUEUED")
