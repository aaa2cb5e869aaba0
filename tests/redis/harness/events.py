"""Compares the keyspace notifications that the same commands cause on two servers with one partition."""

from itertools import pairwise

PAST = (b"1", b"1000000")
MARKER = b"end of events"


def stores_an_expired_value(command):
    """Redis stores such a value and expires it later. Lockgate deletes the key instead."""
    words = [word.upper() for word in command]
    return b"SET" in words and any(one.endswith(b"XAT") and time in PAST for one, time in pairwise(words))


def incomparable(commands):
    """The events that Lockgate sends exactly if the key has changed, and Redis by another rule."""
    words = {word.upper() for command in commands for word in command}
    return {name for name, needed in [(b"ltrim", {b"LTRIM"}), (b"setbit", {b"BITFIELD", b"FAIL"})] if needed <= words}


class Events:
    """Takes two comparisons, for their connections."""

    def __init__(self, listener, writer):
        self.listener, self.writer = listener, writer
        writer.compare([["CONFIG", "SET", "notify-keyspace-events", "KEA"]])
        listener.compare([["PSUBSCRIBE", "__key*"]])

    def take(self):
        """Each server's events since the last call, as pairs of a key and a description."""

        def events(side):
            while (message := side.read()[2:]) != [b"__keyevent@0__:del", MARKER]:
                prefix, suffix = message[0].split(b":", 1)
                key, event = (suffix, message[1]) if b"keyspace" in prefix else (message[1], suffix)
                # A server can remove an expired key at any time.
                if key != MARKER and event != b"expired":
                    yield key, b" ".join([prefix.strip(b"_"), event, key])

        self.writer.exchange([["MULTI"], ["SET", MARKER, 1], ["DEL", MARKER], ["EXEC"]])
        return [list(events(side)) for side in self.listener.sides]

    def compare(self, both, commands):
        sides = self.take()
        if any(map(stores_an_expired_value, commands)):
            return
        if len(commands) > 1 and commands[0] != [b"MULTI"]:
            # Pipelined commands are ordered only for each key.
            sides = [sorted(events, key=lambda event: event[0]) for events in sides]
        ignored = incomparable(commands)
        ours, theirs = ([(b"$", text) for _, text in events if text.split()[1] not in ignored] for events in sides)
        if ours != theirs:
            while ours[:1] == theirs[:1]:
                del ours[0], theirs[0]
            block = f" after {commands[:-1]!s:.900}" if commands[1:] else ""
            both.differ(commands[-1], (b">", ours), (b">", theirs), f"{block}, from the first event that differs")
