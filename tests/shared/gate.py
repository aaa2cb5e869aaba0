"""The pytest plugin behind `--gate`, which runs only the tests in the `gate` list of the suite's pyproject.toml.

An entry is FILE or FILE::TEST. In TEST, `*` matches any text, and a name without brackets matches all its parameters.
An entry that starts with `!` excludes tests. An entry that matches nothing is an error, so that renaming a test cannot
silently remove it from the gate.
"""

import re
from collections.abc import Generator

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--gate", action="store_true", help="run only the tests in the `gate` list of pyproject.toml")
    parser.addini("gate", "the tests that --gate runs", type="linelist")


@pytest.hookimpl(wrapper=True)
def pytest_cmdline_main(config: pytest.Config) -> Generator[None, int, int]:
    if config.getoption("--gate"):
        if config.getoption("file_or_dir"):
            raise pytest.UsageError("--gate takes no paths; use -k to select some of its tests")
        files = {entry.partition("::")[0] for entry in config.getini("gate") if not entry.startswith("!")}
        # Collecting the other files would cost more than many of the tests.
        config.args = [str(config.rootpath / file) for file in sorted(files)]
        # Each xdist worker would import the tests and start the shared brokers again.
        config.option.numprocesses = 0
    return (yield)


def matches(entry: str, item: pytest.Item) -> bool:
    pattern = ".*".join(map(re.escape, entry.removeprefix("!").split("*")))
    return re.match(rf"{pattern}($|::|\[)", item.nodeid) is not None


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(
    session: pytest.Session, config: pytest.Config, items: list[pytest.Item]
) -> Generator[None]:
    # This runs last, so that an entry whose tests have left the short pass matches nothing.
    yield
    if not config.getoption("--gate") or session.testsfailed:
        return
    is_filtered = config.getoption("keyword") or config.getoption("markexpr")
    included: set[pytest.Item] = set()
    excluded: set[pytest.Item] = set()
    for entry in config.getini("gate"):
        found = [item for item in items if matches(entry, item)]
        if not found and not is_filtered:
            raise pytest.UsageError(f"{config.inipath}: gate entry {entry!r} matches no test of the short pass")
        (excluded if entry.startswith("!") else included).update(found)
    selected = included - excluded
    config.hook.pytest_deselected(items=[item for item in items if item not in selected])
    items[:] = [item for item in items if item in selected]
