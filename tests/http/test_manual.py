"""The manual's table of CLI commands is what the binary's help lists."""

import re
import subprocess

from generated import check_table
from launcher import BINARY

from support.waiting import PATIENCE


def subcommands(*path: str) -> dict[str, str]:
    """Returns the summary of each subcommand, by name."""
    text = subprocess.check_output([BINARY, *path, "-h"], text=True, timeout=PATIENCE)
    section = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
    entries = re.findall(r"^  (\S+)(.*(?:\n   .*)*)", section, re.MULTILINE)
    return {name: " ".join(summary.split()) for name, summary in entries if name != "help"}


def test_the_manual_lists_every_cli_command() -> None:
    rows = [
        (f"`{command}`", summary, ", ".join(f"`{name}`" for name in subcommands(command)))
        for command, summary in subcommands().items()
    ]
    check_table("docs/reference/cli.md", "commands", ["Command", "Purpose", "Subcommands"], rows)
