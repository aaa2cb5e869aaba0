"""Random commands on HyperLogLogs and large strings, and SORT, in the notation of elements.py."""

from .elements import FORMS, WORDS, ElementGenerator, by_name

# Lockgate changes strings above this size in place.
LARGE_BYTES = 16 << 10
# ALPHA with BY leaves ties in any order, and so does a set that is not sorted.
SORT = "(<sortable> [ALPHA]|<sortable> BY <pattern>|<ordered> BY nosort) [(ASC|desc)] [<limit>] [{GET (#|<pattern>)}]"
VALUE_FORMS = {
    "PFADD": "<p> (|{<m>}|{<m>}|<many>)",
    "PFCOUNT PFMERGE": "{<p>}",
    "SORT": f"{SORT} [STORE <sorted>]",
    "SORT_RO": SORT,
    "SETRANGE": "<b> <byte> (<m>|<m>|<long>)",
    "APPEND SET": "<b> (<m>|<long>)",
    "GETRANGE": "<b> <byte> (<byte>|<i>)",
    "GET STRLEN INCR PEXPIRETIME": "<b>",
    "COPY": "<b> <b> REPLACE",
    "RENAME": "<b> <b>",
    "PEXPIREAT": "<b> <deadline>",
}
BYTES = [0, 4095, 4096, LARGE_BYTES - 1, LARGE_BYTES, LARGE_BYTES + 1, 2 * LARGE_BYTES - 1, 40_000, 65_535]
VALUE_WORDS = {"byte": (BYTES, [-1, "x"]), "bit": ([8 * byte + bit for byte in BYTES for bit in (0, 5)], [-1, "x"])}
NUMBERS = [3, 10, -1, "2.5", "1e1", 7, 0]


class ValueGenerator(ElementGenerator):
    forms = by_name({names: form for names, form in FORMS.items() if "BIT" in names} | VALUE_FORMS)
    words = WORDS | VALUE_WORDS
    names = (*forms, *["SORT", "PFADD", "PFCOUNT", "SETBIT", "SETRANGE", "BITFIELD"] * 2)

    def __init__(self, random, now):
        super().__init__(random, now)
        self.pool = [*(self.key("b", number) for number in range(3)), self.key("h", 1)]
        self.ordered = [self.key(*one) for one in ("l0", "l1", "l2", "z1")]
        # Only their own commands use them, because a HyperLogLog has several valid encodings.
        self.counters = [self.key("p", number) for number in range(3)]
        self.reserved = [*self.ordered, *self.counters, self.key("s", 1), self.key("sorted", 1), self.key("text", 1)]

    def fill(self):
        yield ["SET", self.key("b", 1), self.random.randbytes(LARGE_BYTES)]
        yield ["SET", self.key("b", 2), self.random.randbytes(40_000)]
        yield ["SET", self.key("text", 1), "text"]
        yield ["HSET", self.key("h", 1), "f", "v"]
        yield ["PFADD", self.key("p", 1), "a", "b"]
        yield ["PFADD", self.key("p", 2), *range(2000)]
        yield ["RPUSH", self.key("l", 1), *NUMBERS, 3]
        yield ["RPUSH", self.key("l", 2), "b", "a", "B", "", 10, 7]
        yield ["SADD", self.key("s", 1), *NUMBERS]
        yield ["ZADD", self.key("z", 1), *(word for pair in enumerate(NUMBERS) for word in pair)]
        for member in [*NUMBERS[:4], "a"]:
            yield ["SET", self.key("weight:", member), self.pick(NUMBERS)]
            yield ["HSET", self.key("object:", member), "rank", self.pick(NUMBERS), "name", f"name {member}"]

    def placeholder(self, name):
        patterns = ["weight:*", "weight:*", "object:*->rank", "object:*->name", "object:*", "weight:*->rank"]
        choices = {
            "p": [*self.counters * 6, self.key("text", 1), self.key("l", 1)],
            "ordered": self.ordered,
            "sortable": [*self.ordered * 2, *[self.key("s", 1)] * 3, self.key("text", 1)],
            "sorted": [self.key("sorted", 1)],
            "pattern": [self.tag + pattern for pattern in patterns],
            "long": [b"long" * 5000],
        }
        if name == "many":
            return self.random.sample(range(10**6), 500)
        return [self.pick(choices[name])] if name in choices else super().placeholder(name)
