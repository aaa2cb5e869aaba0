"""Random commands whose replies do not depend on timing.

A key expires either at once or not for hours. No two relative expiry times of an episode are within hours of each
other or of an absolute one, so `GT` and `LT` have the same outcome whenever they run.
"""

import hashlib

from .resp import to_bytes

LENGTH = 400
SPACING = 10_000
MAX, MIN = 2**63 - 1, -(2**63)
# INCRBYFLOAT is used only on these. They hold small binary fractions, which both servers add without rounding.
FLOAT_KEYS = [b"float:1", b"float:2", b"float:3"]
KEYS = [b"a", b"b", b"A", b"ab", b"user:1", b"user:22", b"", b"\x00\xff\r\n", b"a b", b"[a]*", b"k" * 300, *FLOAT_KEYS]
# They share a partition.
TAGGED_KEYS = [b"{tag}:1", b"x{tag}", b"tag"]
KEYS += TAGGED_KEYS
PATTERNS = ["*", "?", "user:*", "*:[12]", "[^a]*", "[a-b]*", r"\[a\]\*", "*b", "a?b", "??*", "float:[3-1]", "*k*k*"]
NOT_INTEGERS = ["", "x", "1.5", " 1", "1 ", "+1", "007", "-0", "1e3", "-"]
TEXTS = ["text", "grüße", b"\x00\xfe\r\n$-1\r\n", "v" * 5000]
SMALL = [0, 1, -1, 7, 10, -250, 4096]
LARGE = [MAX, MAX - 1, MIN, MIN + 1, MAX + 1, MIN - 1, 2**53 + 1]
INVALID_TIMES = [0, -1, -5000, "soon", "1.5", "", MAX + 1]
FLOATS = ["0.5", "-0.25", "1.125", "3", "-3", "1.5e2", "25E-2", ".5", "2.", "+1.50", "0", "-0.0"]
NOT_FLOATS = ["", "x", " 1", "1 ", "1.2.3", "1e", ".", "nan", "inf", "-inf"]
# Each runs the command in ARGV.
SCRIPTS = [
    b"return redis.call(unpack(ARGV))",
    b"return redis.pcall(unpack(ARGV))",
    b"local reply = redis.pcall(unpack(ARGV)) return {type(reply), reply, redis.call('get', KEYS[1])}",
    b"redis.call('setnx', KEYS[1], 5) redis.call(unpack(ARGV)) return redis.call('incr', KEYS[1])",
]


class Generator:
    """The commands of one episode, which starts with an empty cache."""

    def __init__(self, random, now):
        self.random, self.pick = random, random.choice
        self.slots = random.sample(range(1, 4 * LENGTH), 4 * LENGTH - 1)
        # In milliseconds. They are few, so that equal times occur.
        self.deadlines = [(now + SPACING * slot + SPACING // 2) * 1000 for slot in self.slots[:4]]

    def setup(self):
        return []

    def chance(self, probability):
        return self.random.random() < probability

    def keys(self, pool):
        return self.random.choices(pool, k=self.random.randint(1, 5))

    def integer(self, key):
        if self.chance(0.1):
            return self.pick(NOT_INTEGERS)
        # Scripts use the tagged keys, and Redis's conversion of 2^63 from Lua depends on the CPU.
        return self.pick(LARGE if key not in FLOAT_KEYS + TAGGED_KEYS and self.chance(0.25) else SMALL)

    def value(self, key):
        return self.pick(TEXTS + FLOATS[:3]) if self.chance(0.3) else self.integer(key)

    def time(self, unit):
        """An argument for EX, PX, EXAT or PXAT."""
        in_seconds = unit.startswith("E")
        if self.chance(0.15):
            overflowing = [] if unit == "PXAT" else [MAX]
            return self.pick([*INVALID_TIMES, *overflowing])
        if not unit.endswith("AT"):
            return self.slots.pop() * SPACING * (1 if in_seconds else 1000)
        if self.chance(0.15):
            return self.pick([1, 1_000_000])
        deadline = self.pick(self.deadlines)
        return deadline // 1000 if in_seconds else deadline + self.pick([0, 0, 1, 499, 500])

    def options(self, *names):
        """Mostly valid combinations, and some with repeated or conflicting options."""
        arguments = []
        for name in self.random.choices(names, k=self.pick([0, 1, 1, 1, 2, 2, 3])):
            arguments.append(name.lower() if self.chance(0.2) else name)
            if name in ("EX", "PX", "EXAT", "PXAT"):
                arguments.append(self.time(name))
        return arguments

    def arguments(self, name, pool):
        key = self.pick(pool)
        match name:
            case "SET":
                return [key, self.value(key), *self.options("NX", "XX", "GET", "KEEPTTL", "EX", "PX", "EXAT", "PXAT")]
            case "SETEX" | "PSETEX":
                return [key, self.time("EX" if name == "SETEX" else "PX"), self.value(key)]
            case "SETNX" | "GETSET":
                return [key, self.value(key)]
            case "GETEX":
                return [key, *self.options("PERSIST", "EX", "PX", "EXAT", "PXAT")]
            case "MGET" | "EXISTS" | "TOUCH" | "DEL" | "UNLINK":
                return self.keys(pool)
            case "MSET" | "MSETNX":
                keys = self.keys(pool if name == "MSET" else TAGGED_KEYS)
                return [argument for key in keys for argument in (key, self.value(key))]
            case "RENAME" | "RENAMENX":
                return self.random.choices(TAGGED_KEYS, k=2)
            case "INCRBY" | "DECRBY":
                return [key, self.integer(key)]
            case "INCRBYFLOAT":
                return [self.pick(FLOAT_KEYS), self.pick(NOT_FLOATS if self.chance(0.15) else FLOATS)]
            case "EXPIRE" | "PEXPIRE" | "EXPIREAT" | "PEXPIREAT":
                unit = ("PX" if name.startswith("P") else "EX") + ("AT" if name.endswith("AT") else "")
                return [key, self.time(unit), *self.options("NX", "XX", "GT", "LT")]
            case "PING" | "ECHO":
                return [self.pick(TEXTS)]
            case "SELECT":
                return [self.pick([0, 0, 1, -1, 16, "x"])]
            case "CLIENT":
                return self.pick([["GETNAME"], ["SETNAME", self.pick(["app", "", "two words"])]])
            case "HELLO":
                return [self.pick([2, 3, 4, "x"])]
            case "SCAN":
                # Only invalid ones: the pages of a valid scan differ between the servers.
                return self.pick([["x"], [0, "COUNT", 0], [0, "COUNT", "x"], [0, "SORTED", 1], [0, "COUNT", -1]])
        return [key]

    def command(self, names, pool):
        name = self.pick(names)
        arguments = self.arguments(name, pool)
        if self.chance(0.03):
            arguments.pop()
        elif self.chance(0.03):
            arguments.append("{tag}extra")
        return [to_bytes(one) for one in (name.lower() if self.chance(0.2) else name, *arguments)]

    def script(self):
        name, source = self.pick([b"EVAL", b"EVAL", b"EVALSHA", b"EVAL_RO"]), self.pick(SCRIPTS)
        script = hashlib.sha1(source).hexdigest().encode() if name == b"EVALSHA" else source
        return [name, script, b"3", *TAGGED_KEYS, *self.command(NESTED_NAMES, TAGGED_KEYS)]

    def transaction(self):
        commands, pool = [], self.pick([KEYS, TAGGED_KEYS])
        if pool is TAGGED_KEYS:
            # The key exists, because Redis counts storing an already expired value as a change of a missing key.
            key = self.pick(pool)
            commands += [[b"SET", key, b"1"], [b"WATCH", key], self.command(NESTED_NAMES, pool)]
            commands += [[b"UNWATCH"]] * self.chance(0.1)
        commands.append([b"MULTI"])
        for _ in range(self.random.randint(0, 6)):
            commands.append(self.script() if self.chance(0.15) else self.command(NESTED_NAMES, pool))
        return [*commands, [b"DISCARD" if self.chance(0.1) else b"EXEC"]]

    def step(self):
        """One command, or those of a transaction."""
        if self.chance(0.08):
            return self.transaction()
        return [self.script() if self.chance(0.15) else self.command(NAMES, KEYS)]


# For transactions and scripts, whose replies are compared exactly.
NESTED_NAMES = [
    *["SET"] * 8,
    *["GET"] * 2,
    *["SETEX", "PSETEX", "SETNX", "GETSET", "GETDEL", "MGET", "MSET", "DEL", "UNLINK", "EXISTS", "STRLEN", "TYPE"],
    *["INCR", "DECR", "INCRBY", "DECRBY", "EXPIRE", "PEXPIRE", "EXPIREAT", "PEXPIREAT", "PERSIST"],
    *["RENAME", "RENAMENX", "MSETNX", "TOUCH", "PING", "ECHO"],
]
NAMES = [
    *NESTED_NAMES,
    *["GETEX", "INCRBYFLOAT", "PEXPIRETIME"] * 2,
    *["TTL", "PTTL", "EXPIRETIME", "SELECT", "CLIENT", "HELLO", "SCAN"],
]
