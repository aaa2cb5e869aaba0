"""Tables of the manual that are generated from the binary under test. UPDATE_DOCS=1 rewrites them."""

import difflib
import os
from collections.abc import Iterable, Sequence
from pathlib import Path

ROOT = Path(__file__).parents[2]
END = "<!-- end -->"


def check_table(page: str, name: str, header: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """Asserts that the page has this table between `<!-- generated: NAME -->` and `<!-- end -->`."""
    start = f"<!-- generated: {name} -->\n"
    before, _, rest = (ROOT / page).read_text().partition(start)
    found, end, after = rest.partition(END)
    assert end, f"{page} has no generated table {name!r}"
    expected = format_row(header) + "|---" * len(header) + "|\n" + "".join(map(format_row, rows))
    if "UPDATE_DOCS" in os.environ:
        (ROOT / page).write_text(before + start + expected + END + after)
        return
    changes = "\n".join(difflib.unified_diff(found.splitlines(), expected.splitlines(), page, "binary", lineterm=""))
    assert found == expected, f"{page} is out of date; run this test with UPDATE_DOCS=1\n{changes}"


def format_row(cells: Sequence[str]) -> str:
    return "| " + " | ".join(cell.replace("|", r"\|") for cell in cells) + " |\n"
