"""Random commands on streams, in the notation of elements.py.

No ID depends on the clock: `*` is used only on a stream whose last ID is in the future. Idle times are whole hours.
"""

from .elements import WORDS, ElementGenerator, by_name

HOUR_MS = 3_600_000
# More than one node of Redis's radix tree.
LARGE = 130
# How much `~` trims is up to the server, so it gets thresholds that leave everything.
TRIM = "(MAXLEN [=] <length>|maxlen <length>|MINID [=] <id>|(MAXLEN ~ 9000|MINID ~ 0) [LIMIT <count>])"
ENTRY = "{<field> <value>}"
READ = "[COUNT <count>] [BLOCK <block>]"
FORMS = {
    "XADD": f"(<x> <next>|<x> [NOMKSTREAM] [{TRIM}] (<next>|<next>|<id>)|<future> NOMKSTREAM *) {ENTRY}",
    "XTRIM": f"<x> ({TRIM}|{TRIM}|{TRIM}|(MAXLEN 1 LIMIT 1|MAXLEN 1 MINID 1|LIMIT 1|SIZE 1))",
    "XLEN": "<x>",
    "XRANGE": "<x> (-|<bound>) (+|<bound>) [COUNT <count>]",
    "XREVRANGE": "<x> (+|<bound>) (-|<bound>) [COUNT <count>]",
    "XDEL": "<x> {<id>}",
    "XSETID": "<x> (<next>|<id>) [ENTRIESADDED (<count>|500)] [MAXDELETEDID <id>]",
    "XREAD": f"{READ} STREAMS (<x> <after>|<x> <x> <after> <after>)",
    "XREADGROUP": f"GROUP <group> <consumer> {READ} [[NOACK]] STREAMS (<x> <unread>|<x> <x> <unread> <unread>)",
    "XACK": "<x> <group> {<id>}",
    "XPENDING": "<x> <group> (|[IDLE <idle>] (-|<bound>) (+|<bound>) <count> [<consumer>]|- + 10)",
    "XCLAIM": f"<x> <group> <consumer> <idle> {{<id>}} [(IDLE {2 * HOUR_MS}|IDLE -1|TIME <time>)] [RETRYCOUNT <count>] "
    "[FORCE] [justid] [LASTID <id>]",
    "XAUTOCLAIM": "<x> <group> <consumer> <idle> (0|<bound>) [COUNT <count>] [JUSTID]",
    "XGROUP": "(CREATE <x> (<group>|new) <after> [MKSTREAM] [ENTRIESREAD <count>]|DESTROY <x> <group>"
    "|setid <x> <group> <after> [ENTRIESREAD <count>]|(CREATECONSUMER|DELCONSUMER) <x> <group> <consumer>)",
    "XINFO": "(STREAM <x> [FULL [COUNT <count>]]|groups <x>|CONSUMERS <x> <group>)",
}
KEY_FORMS = {
    "COPY": "<x> <x> [DB 1] [REPLACE]",
    "RENAME": "<x> <x>",
    "MOVE": "<x> 1",
    "TYPE GET LLEN DEL": "<x>",
    "PEXPIREAT": "<x> <deadline>",
}
LAST = 2**64 - 1
IDS = [0, "0-1", 1, "1-0", "1-1", "2-0", "2-1", 3, "3-1", "4-0", "4-1", "51-0", "65-1", 100]
NOT_IDS = ["x", "", "-", "+", "1-", "1-x", "-1", "1-2-3", LAST + 1]
STREAM_WORDS = {
    "id": (IDS, [*NOT_IDS, f"{LAST}-{LAST}"]),
    "bound": ([*IDS, "-", "+", "(0", "(1", "(2-0", "(3-1", LAST], [*NOT_IDS, "(-", "(0-0", f"({LAST}-{LAST}"]),
    "after": ([*IDS, 0, 0, *"$$$$"], [*NOT_IDS, ">"]),
    "unread": ([*">>>>>>", 0, 0, "1-1", 3], [*NOT_IDS, "$"]),
    "group": (["first"] * 4 + ["second"] * 2 + ["new"], [""]),
    "consumer": (["ann", "ann", "bob", "eve"], ["", b"\xff"]),
    "length": ([0, 3, 6, 7, 101, 125, 1000], [-1, "x"]),
    "idle": ([0, 0, 0, HOUR_MS], [-1, "x"]),
    "block": ([1], [-1, "x", "0.5"]),
}


class StreamGenerator(ElementGenerator):
    forms, words = by_name(FORMS | KEY_FORMS), WORDS | STREAM_WORDS
    names = (*forms, *[*FORMS, "XADD", "XREADGROUP", "XGROUP", "XINFO"] * 4)

    def __init__(self, random, now):
        super().__init__(random, now)
        self.pool = [*(self.key("x", number) for number in range(3)), self.key("b", 1)]
        self.reserved, self.now_ms, self.next = [self.key("future", 1)], now * 1000, LARGE

    def fill(self):
        yield ["SET", self.key("b", 1), "text"]
        yield ["XADD", *self.reserved, f"{2 * self.now_ms}-{LAST - 1}", "f", "v"]
        for key, size in [(self.key("x", 1), 8), (self.key("x", 2), LARGE)]:
            add = "for at = 2, ARGV[1] + 1 do redis.call('xadd', KEYS[1], math.floor(at / 2) .. '-*', 'f', at) end"
            yield ["EVAL", add, 1, key, size]
            yield ["XGROUP", "CREATE", key, "first", 0]
            yield ["XGROUP", "CREATE", key, "second", self.pick([0, 2, "$"])]
            for consumer in ("ann", "bob"):
                yield ["XREADGROUP", "GROUP", "first", consumer, "COUNT", 3, "STREAMS", key, ">"]

    def placeholder(self, name):
        match name:
            case "next":
                self.next += self.pick([0, 1, 1])
                return [f"{self.next}{self.pick(['', '-5', '-*'])}"]
            case "future":
                return self.reserved
            case "time":
                return [self.now_ms + self.pick([-2, 2]) * HOUR_MS]
        return super().placeholder(name)
