"""Random commands whose replies do not depend on timing.

A key expires either at once or not for hours. No two relative expiry times of an episode are within hours of each
other or of an absolute one, so `GT` and `LT` have the same outcome whenever they run.
"""

from .resp import to_bytes

LENGTH = 400
SPACING = 10_000
MAX, MIN = 2**63 - 1, -(2**63)
# INCRBYFLOAT is used only on these. They hold small binary fractions, which both servers add without rounding.
FLOAT_KEYS = [b"float:1", b"float:2", b"float:3"]
KEYS = [b"a", b"b", b"A", b"ab", b"user:1", b"user:22", b"", b"\x00\xff\r\n", b"a b", b"[a]*", b"k" * 300, *FLOAT_KEYS]
PATTERNS = ["*", "?", "user:*", "*:[12]", "[^a]*", "[a-b]*", r"\[a\]\*", "*b", "a?b", "??*", "float:[3-1]", "*k*k*"]
NOT_INTEGERS = ["", "x", "1.5", " 1", "1 ", "+1", "007", "-0", "1e3", "-"]
TEXTS = ["text", "grüße", b"\x00\xfe\r\n$-1\r\n", "v" * 5000]
SMALL = [0, 1, -1, 7, 10, -250, 4096]
LARGE = [MAX, MAX - 1, MIN, MIN + 1, MAX + 1, MIN - 1, 2**53 + 1]
INVALID_TIMES = [0, -1, -5000, "soon", "1.5", "", MAX + 1]
FLOATS = ["0.5", "-0.25", "1.125", "3", "-3", "1.5e2", "25E-2", ".5", "2.", "+1.50", "0", "-0.0"]
NOT_FLOATS = ["", "x", " 1", "1 ", "1.2.3", "1e", ".", "nan", "inf", "-inf"]


class Generator:
    """The commands of one episode, which starts with an empty cache."""

    def __init__(self, random, now):
        self.random, self.pick = random, random.choice
        self.slots = random.sample(range(1, 4 * LENGTH), 4 * LENGTH - 1)
        # In milliseconds. They are few, so that equal times occur.
        self.deadlines = [(now + SPACING * slot + SPACING // 2) * 1000 for slot in self.slots[:4]]

    def chance(self, probability):
        return self.random.random() < probability

    def keys(self):
        return self.random.choices(KEYS, k=self.random.randint(1, 5))

    def integer(self, key):
        if self.chance(0.1):
            return self.pick(NOT_INTEGERS)
        return self.pick(LARGE if key not in FLOAT_KEYS and self.chance(0.25) else SMALL)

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

    def arguments(self, name, key):
        match name:
            case "SET":
                return [key, self.value(key), *self.options("NX", "XX", "GET", "KEEPTTL", "EX", "PX", "EXAT", "PXAT")]
            case "SETEX" | "PSETEX":
                return [key, self.time("EX" if name == "SETEX" else "PX"), self.value(key)]
            case "SETNX" | "GETSET":
                return [key, self.value(key)]
            case "GETEX":
                return [key, *self.options("PERSIST", "EX", "PX", "EXAT", "PXAT")]
            case "MGET" | "EXISTS" | "DEL" | "UNLINK":
                return self.keys()
            case "MSET":
                return [argument for key in self.keys() for argument in (key, self.value(key))]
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
                return [self.pick([0, 0, 1, -1, "x"])]
            case "CLIENT":
                return self.pick([["GETNAME"], ["SETNAME", self.pick(["app", "", "two words"])]])
            case "HELLO":
                return [self.pick([2, 3, 4, "x"])]
            case "SCAN":
                # Only invalid ones: the pages of a valid scan differ between the servers.
                return self.pick([["x"], [0, "COUNT", 0], [0, "COUNT", "x"], [0, "SORTED", 1], [0, "COUNT", -1]])
        return [key]

    def command(self):
        name = self.pick(NAMES)
        arguments = self.arguments(name, self.pick(KEYS))
        if self.chance(0.03):
            arguments.pop()
        elif self.chance(0.03):
            arguments.append("extra")
        return [to_bytes(one) for one in (name.lower() if self.chance(0.2) else name, *arguments)]


NAMES = [
    *["SET"] * 8,
    *["GET", "GETEX", "INCRBYFLOAT", "PEXPIRETIME"] * 2,
    *["SETEX", "PSETEX", "SETNX", "GETSET", "GETDEL", "MGET", "MSET", "DEL", "UNLINK", "EXISTS", "STRLEN", "TYPE"],
    *["INCR", "DECR", "INCRBY", "DECRBY", "EXPIRE", "PEXPIRE", "EXPIREAT", "PEXPIREAT", "PERSIST"],
    *["TTL", "PTTL", "EXPIRETIME", "PING", "ECHO", "SELECT", "CLIENT", "HELLO", "SCAN"],
]
