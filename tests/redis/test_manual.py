"""The manual's table of commands is what a broker lists."""

from itertools import groupby

from generated import check_table

from harness.caches import Cache


def test_the_manual_lists_every_command(cache: Cache) -> None:
    with cache.connect() as resp:
        names = sorted(name.decode().upper() for name in resp.call("COMMAND", "LIST"))
    groups = groupby(names, key=lambda name: name[0])
    rows = [(initial, ", ".join(f"`{name}`" for name in group)) for initial, group in groups]
    check_table("docs/reference/redis.md", "commands", ["Initial", "Commands"], rows)
