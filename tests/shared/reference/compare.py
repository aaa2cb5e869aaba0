"""Runs one scenario on Lockgate and on a reference server, and compares what it observes field by field."""

import dataclasses
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from fnmatch import fnmatchcase


def fields(path: str, value: object) -> Iterator[tuple[str, object]]:
    """Flattens mappings, sequences and data classes to paths such as `metadata.topics.0.name`."""
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        value = dataclasses.asdict(value)
    if not isinstance(value, Mapping | list | tuple) or not value:
        yield path, value
        return
    for key, item in value.items() if isinstance(value, Mapping) else enumerate(value):
        yield from fields(f"{path}.{key}", item)


def observe(steps: Iterable[tuple[str, object]]) -> dict[str, object]:
    observed: dict[str, object] = {}
    for name, result in steps:
        for path, value in fields(name, result):
            assert path not in observed, f"the scenario yielded {path} twice"
            observed[path] = value
    assert observed, "the scenario yielded nothing"
    return observed


def assert_same[Side](
    scenario: Callable[[Side], Iterable[tuple[str, object]]],
    lockgate: Side,
    reference: Side,
    differing: Collection[str] = (),
) -> None:
    """The scenario yields pairs of a name and a result. A failure lists every field that differs.

    `differing` has shell patterns for the paths of known differences. A pattern that matches no difference fails too.
    """
    theirs, ours = observe(scenario(reference)), observe(scenario(lockgate))

    def show(side: dict[str, object], path: str) -> str:
        return repr(side[path]) if path in side else "missing"

    paths = [path for path in theirs | ours if path not in ours or path not in theirs or ours[path] != theirs[path]]
    problems = [
        f"{path}: Lockgate {show(ours, path)}, reference {show(theirs, path)}"
        for path in paths
        if not any(fnmatchcase(path, pattern) for pattern in differing)
    ]
    problems += [f"{one}: expected to differ" for one in differing if not any(fnmatchcase(path, one) for path in paths)]
    assert not problems, "\n".join(problems)
