"""Prints the Rust client's API for compare.py. Usage: inventory.py LIST_API RUSTDOC_JSON_DIRECTORY

`list/` prints the items. It does not follow types into another crate, so it also runs on the part of
lockgate-wire that the client's API reaches. Nor does it know which additions break a caller, so these sets are closed:

- the variants of an exhaustive enum, including the protocol's enums and oneofs;
- the fields of a struct or variant that a caller can construct;
- the required items of a trait.

Protocol messages may gain fields: the manual tells callers to use `..Default::default()`.
"""

import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Json = dict[str, Any]

WIRE = "lockgate_wire"
# These have one variant per operation. The client does not export their names, so its callers cannot match on them.
OPEN_ENUMS = {f"{WIRE}::op::Op", f"{WIRE}::typed::request::Request", f"{WIRE}::typed::response::Response"}
ID_KEYS = {"id", "items", "impls", "variants", "fields", "tuple"}


def references(node: object, key: str = "") -> Iterator[str]:
    """The ids that an item contains or mentions."""
    if isinstance(node, dict) and not node.get("blanket_impl"):
        for name, child in node.items():
            yield from references(child, name)
    elif isinstance(node, list):
        for child in node:
            yield from references(child, key)
    elif isinstance(node, int) and key in ID_KEYS:
        yield str(node)


def reachable(crate: Json, roots: set[str]) -> set[str]:
    found, pending = set(roots), list(roots)
    while pending:
        new = set(references(crate["index"].get(pending.pop(), {}).get("inner"))) - found
        found |= new
        pending += new
    return found


def paths(crate: Json) -> dict[str, str]:
    return {key: "::".join(summary["path"]) for key, summary in crate["paths"].items()}


def prune(crate: Json, kept: set[str]) -> None:
    """Removes all other items from the crate's modules."""

    def is_kept(key: int) -> bool:
        inner = crate["index"][str(key)]["inner"]
        return "module" in inner or str(inner["use"]["id"] if "use" in inner else key) in kept

    for item in crate["index"].values():
        if module := item["inner"].get("module"):
            module["items"] = list(filter(is_kept, module["items"]))


def list_items(tool: str, crate: Json) -> list[str]:
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        file.write(json.dumps(crate))
        file.flush()
        lines = subprocess.check_output([tool, file.name], text=True, timeout=600).splitlines()
    # Stable Rust cannot name these traits, and a module is implied by its items.
    ignored = ("core::marker::Freeze for", "core::marker::UnsafeUnpin for", "pub mod ")
    return [line for line in lines if not any(text in line for text in ignored)]


def is_required(item: Json) -> bool:
    ((kind, inner),) = item["inner"].items()
    return not inner[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]]


def closed_members(crate: Json, item: Json, path: str) -> list[int] | None:
    """The members of an item that must not gain any. None if it may."""
    ((kind, inner),) = item["inner"].items()
    if "non_exhaustive" in item["attrs"] or path in OPEN_ENUMS:
        return None
    if kind == "enum":
        return None if inner["has_stripped_variants"] else list(inner["variants"])
    if kind == "trait":
        return [key for key in inner["items"] if is_required(crate["index"][str(key)])]
    if kind == "variant" or (kind == "struct" and not path.startswith(f"{WIRE}::proto::")):
        match inner["kind"]:
            case {"tuple": fields}:
                return None if None in fields else list(fields)
            case {"plain": named} | {"struct": named}:
                return None if named["has_stripped_fields"] else list(named["fields"])
        return []
    return None


def closed_sets(crate: Json, exposed: set[str]) -> Iterator[str]:
    for key, path in paths(crate).items():
        item = crate["index"].get(key)
        if item and key in exposed and (members := closed_members(crate, item, path)) is not None:
            # Without its modules, which may be private, the name survives a move to another file.
            kind, parts = next(iter(item["inner"])), path.split("::")
            name = "::".join(part for part in parts if part in (parts[0], "proto") or part[0].isupper())
            yield f"closed {kind} {name}"
            yield from (f"{kind} {name} has {crate['index'][str(member)]['name']}" for member in members)


def main() -> None:
    tool, directory = sys.argv[1:]
    client, wire = (json.loads(Path(directory, f"{name}.json").read_text()) for name in ("lockgate_client", WIRE))
    public = reachable(client, {str(client["root"])})
    wire_ids = {path: key for key, path in paths(wire).items()}
    mentioned = {path for key, path in paths(client).items() if key in public and path.startswith(WIRE)}
    exposed = reachable(wire, {wire_ids[path] for path in mentioned})
    prune(wire, exposed)
    lines = {
        *list_items(tool, client),
        *closed_sets(client, public),
        *list_items(tool, wire),
        *closed_sets(wire, exposed),
    }
    print("\n".join(sorted(lines)))


if __name__ == "__main__":
    main()
