"""Random commands on collections, on parts of strings, and on keys of any type.

All keys of an episode share a hash tag. Each mostly holds the type that its name says, and those that end in 2 start
with more than 128 elements, beyond the compact encodings of both servers.
"""

import functools
import hashlib
import re

from .commands import NOT_INTEGERS, SCRIPTS, Generator
from .resp import to_bytes

LARGE = 200
MEMBERS = ["a", "b", "c", "", "1", "-7", "m007", "m150", b"\x00\xff\r\n", "x" * 100]
# In a form, <name> is a placeholder, (a|b) a choice, [...] is optional and {...} occurs one to three times.
# The placeholders h, l, s, z and b are keys of a hash, list, set, sorted set and string, and k is any key.
RANGE = "(<i> <i> [REV]|<min> <min> BYSCORE [REV] [<limit>]|<i> <i> <limit>)"
COMBINED = "<inputs> [<weights>] [AGGREGATE (SUM|min|MAX|MAX|AVG)]"
FIELD = "<width> (<bit>|#0|#3)"
FORMS = {
    "HSET HMSET": "<h> {<field> <value>}",
    "HSETNX": "<h> <field> <value>",
    "HGET HEXISTS HSTRLEN": "<h> <field>",
    "HMGET HDEL": "<h> {<field>}",
    "HGETALL HKEYS HVALS HLEN": "<h>",
    "HINCRBY": "<h> (<field> <i>|big 5000000000000000000)",
    "HINCRBYFLOAT": "<h> <field> (0.5|-1.125|1.5e2|3|x|nan)",
    "LPUSH RPUSH LPUSHX RPUSHX": "<l> {<m>}",
    "LPOP RPOP": "<l> [<count>]",
    "LLEN": "<l>",
    "LRANGE LTRIM": "<l> <i> <i>",
    "LINDEX": "<l> <i>",
    "LSET LREM": "<l> <i> <m>",
    "LINSERT": "<l> (BEFORE|after|BEFORE|after|NEAR) <m> <m>",
    "LPOS": "<l> <m> [RANK <i>] [COUNT <count>] [MAXLEN <count>]",
    "LMOVE": "<l> <l> <end> <end>",
    "BLMOVE": "<l> <l> <end> <end> <timeout>",
    "RPOPLPUSH": "<l> <l>",
    "BRPOPLPUSH": "<l> <l> <timeout>",
    "BLPOP BRPOP": "{<l>} <timeout>",
    "LMPOP": "<lists> <end> [COUNT <count>]",
    "BLMPOP": "<timeout> <lists> <end> [COUNT <count>]",
    "SADD SREM SMISMEMBER": "<s> {<m>}",
    "SISMEMBER": "<s> <m>",
    "SMEMBERS SCARD": "<s>",
    "SMOVE": "<s> <s> <m>",
    "SINTER SUNION SDIFF": "{<s>}",
    "SINTERSTORE SUNIONSTORE SDIFFSTORE": "<s> {<s>}",
    "SINTERCARD": "<sets> [LIMIT <count>]",
    "ZADD": "<z> [(NX|xx)] [(GT|LT)] [CH] ({<score> <m>}|{<score> <m>}|INCR <score> <m>|NX XX 1 a|INCR 1 a 2 b)",
    "ZINCRBY": "<z> <score> <m>",
    "ZREM ZMSCORE": "<z> {<m>}",
    "ZSCORE": "<z> <m>",
    "ZRANK ZREVRANK": "<z> <m> [WITHSCORE]",
    "ZCARD": "<z>",
    "ZRANGE": f"(<z> {RANGE}|<z> {RANGE}|<lexical> <lex> <lex> BYLEX [REV] [<limit>]) [WITHSCORES]",
    "ZRANGESTORE": f"<z> (<z> {RANGE}|<lexical> <lex> <lex> BYLEX [REV] [<limit>])",
    "ZREVRANGE": "<z> <i> <i> [WITHSCORES]",
    "ZRANGEBYSCORE ZREVRANGEBYSCORE": "<z> <min> <min> [WITHSCORES] [<limit>]",
    "ZRANGEBYLEX ZREVRANGEBYLEX": "<lexical> <lex> <lex> [<limit>]",
    "ZCOUNT ZREMRANGEBYSCORE": "<z> <min> <min>",
    "ZLEXCOUNT ZREMRANGEBYLEX": "<lexical> <lex> <lex>",
    "ZREMRANGEBYRANK": "<z> <i> <i>",
    "ZPOPMIN ZPOPMAX": "<z> [<count>]",
    "BZPOPMIN BZPOPMAX": "{<z>} <timeout>",
    "ZMPOP": "<zsets> <extreme> [COUNT <count>]",
    "BZMPOP": "<timeout> <zsets> <extreme> [COUNT <count>]",
    "ZUNION ZINTER": f"{COMBINED} [WITHSCORES]",
    "ZUNIONSTORE ZINTERSTORE": f"<z> {COMBINED}",
    "ZDIFF": "<inputs> [WITHSCORES]",
    "ZDIFFSTORE": "<z> <inputs>",
    "ZINTERCARD": "<inputs> [LIMIT <count>]",
    # Only calls with one possible reply. The test checks the others by their properties.
    "SPOP": "<s> (0|-1|x|1 2)",
    "SRANDMEMBER": "<s> (0|x|1 2)",
    "HRANDFIELD": "<h> (0|x|0 WITHVALUES|1 WITHSCORES)",
    "ZRANDMEMBER": "<z> (0|x|0 WITHSCORES|1 WITHVALUES)",
    "HSCAN SSCAN ZSCAN": "<k> (x|0 COUNT 0|0 COUNT x|0 SORTED 1)",
    "APPEND": "<b> <m>",
    "GETRANGE SUBSTR": "<b> <i> <i>",
    "SETRANGE": "<b> <count> <m>",
    "GETBIT": "<b> <bit>",
    "SETBIT": "<b> <bit> (0|1|1|1|2)",
    "BITCOUNT": "<b> [<i> <i> [(BYTE|bit|BIT|WORD)]]",
    "BITPOS": "<b> (0|1|0|1|2) [<i> [<i> [(BYTE|bit|BIT|WORD)]]]",
    "BITOP": "((AND|or|XOR|NOT|NAND) <b> {<b>}|NOT <b> <b>)",
    "BITFIELD": f"<b> {{[OVERFLOW (WRAP|sat|FAIL|SAT|fail|NONE)] (GET {FIELD}|(SET|INCRBY) {FIELD} <i>)}}",
    "BITFIELD_RO": f"<b> ({{GET {FIELD}}}|{{GET {FIELD}}}|SET u8 0 1)",
    "COPY": "<k> <k> [DB (0|1|1|16|x)] [REPLACE]",
    "MOVE": "<k> (0|1|1|16|x)",
    "RENAME RENAMENX": "<k> <k>",
    "TYPE GET STRLEN GETDEL INCR PERSIST PEXPIRETIME": "<k>",
    "MGET EXISTS TOUCH DEL": "{<k>}",
    "SET": "<k> <m> [(NX|XX)] [GET] [KEEPTTL]",
    "PEXPIREAT": "<k> <deadline>",
    "PUBLISH SPUBLISH": "<m> <m>",
}
# The choices of a placeholder, and its invalid ones.
WORDS = {
    "m": (MEMBERS, MEMBERS),
    "field": (MEMBERS, MEMBERS),
    "value": ([0, 7, -250, "0.5", "text", "", "v" * 100], ["007"]),
    "i": ([0, 0, 1, 2, 5, -1, -1, -2, -5, 127, 150, -150, 1000, -1000], NOT_INTEGERS),
    "count": ([0, 1, 1, 2, 3, 10, 130], [-1, "x", "1.5"]),
    "score": ([0, 1, 1, -3, "2.5", "-0.25", "1e3", 100, 2**40, "inf", "-inf", "+inf"], ["x", "", "nan", "1 "]),
    "min": (["-inf", "+inf", "-inf", "inf", "(inf", 0, 1, "(1", "2.5", "(-3", 40, "(75"], ["x", "[1", "nan"]),
    "lex": (["-", "+", "-", "+", "[a", "(a", "[c", "[", "[m007", "(m150"], ["a", "", "+a"]),
    "end": (["LEFT", "right"], ["UP"]),
    "extreme": (["MIN", "max"], ["MID"]),
    "timeout": (["0.005"], [-1, "x"]),
    "bit": ([0, 1, 7, 8, 13, 100, 2000], [-1, "x", 2**32]),
    # Replies stay below 2^53, which Lua's numbers hold exactly.
    "width": (["u1", "u4", "u8", "i5", "i8", "i16", "u33", "i50"], ["u64", "i0", "x8"]),
}
COUNTED = {"lists": "l", "sets": "s", "zsets": "z", "inputs": "zzzs"}
CLOSING = {"(": ")", "[": "]", "{": "}"}
# A connection runs these after the rest of their transaction.
QUEUED = ["CLIENT GETNAME", "CLIENT INFO", "INFO server", "COMMAND COUNT", "PUBSUB NUMPAT", "TIME"]


def parse(tokens):
    """Takes alternatives up to a closing bracket. Each is a list of words, and of pairs of a bracket and its parse."""
    alternatives = [[]]
    for token in tokens:
        if token in CLOSING.values():
            break
        if token == "|":
            alternatives.append([])
        else:
            alternatives[-1].append((token, parse(tokens)) if token in CLOSING else token)
    return alternatives


@functools.cache
def grammar(form):
    return parse(iter(re.findall(r"[][(){}|]|[^][(){}| ]+", form)))


def by_name(forms):
    return {name: form for names, form in forms.items() for name in names.split()}


class ElementGenerator(Generator):
    forms, words = by_name(FORMS), WORDS
    # A name that is repeated occurs more often.
    names = tuple(forms)

    def __init__(self, random, now):
        super().__init__(random, now)
        self.tag, self.deck, self.inputs = f"{{{random.randrange(100)}}}", [], 0
        self.pool = [self.key(kind, number) for kind in "hlszb" for number in range(3)]
        # Ranges of members are defined only among equal scores, so no command adds to these two.
        self.reserved = [self.key("lexical", number) for number in (1, 2)]

    def key(self, kind, number):
        return f"{self.tag}{kind}{number}".encode()

    def setup(self):
        """Fills the keys anew. Those that end in 0 are missing."""
        return [list(map(to_bytes, command)) for command in (["DEL", *self.pool, *self.reserved], *self.fill())]

    def fill(self):
        yield ["RPUSH", self.key("lexical", "-list"), 1]
        for number, members in [(1, MEMBERS[:6]), (2, [*MEMBERS, *(f"m{at:03}" for at in range(LARGE))])]:
            scored = [word for at, member in enumerate(members) for word in (at // 2 - 2, member)]
            yield from [
                ["HSET", self.key("h", number), *reversed(scored)],
                ["RPUSH", self.key("l", number), *members, *members[:4]],
                ["SADD", self.key("s", number), *members],
                ["ZADD", self.key("z", number), *scored],
                ["ZADD", self.key("lexical", number), *(word for member in members for word in (0, member))],
                ["SET", self.key("b", number), self.random.randbytes(len(members))],
            ]

    def any_key(self, kinds):
        return self.pick(self.pool) if self.chance(0.1) else self.key(self.pick(kinds), self.pick([0, 1, 1, 2, 2]))

    def placeholder(self, name):
        if name in self.words:
            return [self.pick(self.words[name][self.chance(0.05)])]
        if name in COUNTED:
            self.inputs = self.random.randint(1, 3)
            keys = [self.any_key(COUNTED[name]) for _ in range(self.inputs)]
            return [self.pick([0, -1, "x", 99]) if self.chance(0.08) else self.inputs, *keys]
        match name:
            case "weights":
                return ["WEIGHTS", *self.random.choices([1, 2, -1, "0.5"] * 5 + ["x"], k=self.inputs)]
            case "limit":
                return ["LIMIT", *self.placeholder("i"), *self.placeholder("i")]
            case "lexical":
                return [self.pick([*self.reserved * 4, self.key("lexical", 0), self.key("lexical", "-list")])]
            case "deadline":
                return [self.pick([*self.deadlines, 1])]
        return [self.any_key("hlszb" if name == "k" else name)]

    def expand(self, alternatives):
        for item in self.pick(alternatives):
            if isinstance(item, tuple):
                for _ in range(self.pick({"(": [1], "[": [0, 1], "{": [1, 2, 3]}[item[0]])):
                    yield from self.expand(item[1])
            else:
                yield from self.placeholder(item[1:-1]) if item.startswith("<") else [item]

    def dealt(self):
        """Deals all of `names` before it shuffles them again."""
        self.deck = self.deck or self.random.sample(self.names, len(self.names))
        name = self.deck.pop()
        arguments = list(self.expand(grammar(self.forms[name])))
        # Neither change may make a call random, or turn a timeout into a key of another partition.
        if self.chance(0.04) and not re.search("RAND|SPOP|SCAN", name):
            arguments.pop()
        elif self.chance(0.04) and "<timeout>" not in self.forms[name]:
            arguments.append(f"{self.tag}extra")
        return [to_bytes(one) for one in (name.lower() if self.chance(0.2) else name, *arguments)]

    def in_script(self, command):
        name, source = self.pick([b"EVAL", b"EVALSHA"] * 3 + [b"EVAL_RO", b"EVALSHA_RO"]), self.pick(SCRIPTS[:2])
        script = hashlib.sha1(source).hexdigest().encode() if b"SHA" in name else source
        return [name, script, b"1", self.pool[0], *command]

    def one(self):
        return self.in_script(self.dealt()) if self.chance(0.2) else self.dealt()

    def step(self):
        if self.chance(0.02):
            return self.setup()
        if not self.chance(0.1):
            return [self.one()]
        commands = [self.one() for _ in range(self.random.randint(1, 5))]
        if self.chance(0.3):
            commands.insert(self.random.randrange(len(commands)), self.pick(QUEUED).encode().split())
        if self.chance(0.2):
            commands += [[b"SELECT", b"1"], self.one(), [b"SELECT", b"0"]]
        return [[b"MULTI"], *commands, [b"EXEC"]]
