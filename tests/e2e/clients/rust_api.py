"""Fails if the Rust client's public API is incompatible with that of a release, whatever their version numbers.

    python3 -m tests.e2e.clients.rust_api SOURCES_OF_THE_RELEASE

It compares rustdoc's JSON, starting at the exports of mmapd-client and following fields and signatures into mmapd-api.
The other types of mmapd-api belong to the server, and may change.

Items and trait implementations may be added. Fields and variants may be added only where users could not list them all.
Every change of a signature is reported, even a compatible one. Whether an `async fn` returns a `Send` future, and the
versions of third-party types, are not compared. A change is accepted if the changelog announces it.
"""

import json
import os
import re
import sys
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support.commands import ROOT, run

TARGET = ROOT / "target/client-api"
CLIENT = "mmapd_client"
CRATES = (CLIENT, "mmapd_api")
# rustdoc lists these traits, but stable Rust cannot name them.
UNSTABLE_TRAITS = {"Freeze", "TrivialClone", "UnsafeUnpin"}


@dataclass(frozen=True)
class Signature:
    """Comparable between two builds: `text` has no IDs, and no module paths, which may be private."""

    text: str
    own_types: list["Item"]


class Item:
    """An entry in the index of one crate. The crate `rustdoc-types` documents the format."""

    def __init__(self, crates: Mapping[str, Any], crate: str, number: int | str) -> None:
        self.crates = crates
        self.crate = crate
        self.id = (crate, str(number))
        entry = crates[crate]["index"][str(number)]
        self.name: str = entry["name"]
        self.attributes = entry["attrs"]
        [(self.kind, self.inner)] = entry["inner"].items()

    def items(self, numbers: Iterable[int | None]) -> list["Item"]:
        """Leaves out private tuple fields, which are None."""
        return [Item(self.crates, self.crate, number) for number in numbers if number is not None]

    def path_of(self, number: int) -> list[str]:
        return list(self.crates[self.crate]["paths"][str(number)]["path"])

    def definition_of(self, number: int) -> "Item":
        if str(number) in self.crates[self.crate]["index"]:
            return Item(self.crates, self.crate, number)
        path = self.path_of(number)
        [found] = [key for key, summary in self.crates[path[0]]["paths"].items() if summary["path"] == path]
        return Item(self.crates, path[0], found)

    def impls(self) -> list["Item"]:
        return self.items(self.inner["impls"]) if self.kind in ("struct", "enum") else []

    def implemented_types(self) -> list["Item"]:
        """The client's types in the header of a trait implementation."""
        return self.normalize([self.inner["trait"], self.inner["for"]]).own_types if self.kind == "impl" else []

    def layout(self) -> tuple[str, list[int | None], bool]:
        """The form of a type or variant, its fields or variants, and whether some of those are private."""
        match self.inner:
            case {"variants": variants, "has_stripped_variants": has_private}:
                return "enum", variants, has_private
            case {"kind": {"plain": named} | {"struct": named}}:
                return "named", named["fields"], named["has_stripped_fields"]
            case {"kind": {"tuple": fields}}:
                return "tuple", fields, None in fields
            case {"kind": "unit" | "plain"}:
                return "unit", [], False
        raise NotImplementedError(f"the layout of {self.name}: {self.inner}")

    def exhaustive_members(self) -> set[str] | None:
        """The fields or variants, if users can list them all in a literal or a pattern."""
        if self.kind not in ("struct", "enum", "variant") or "non_exhaustive" in self.attributes:
            return None
        _, members, has_private = self.layout()
        return None if has_private else {member.name for member in self.items(members)}

    def children(self) -> dict[str, "Item"]:
        """The keys are unique, and start with a name for messages that ends at the first newline."""
        children = {}
        if self.kind in ("module", "impl"):
            for item in self.items(self.inner["items"]):
                if item.kind == "use":
                    assert not item.inner["is_glob"], f"list the re-exports of {item.inner['source']} by name"
                    children[item.inner["name"]] = self.definition_of(item.inner["id"])
                # A trait's methods are the same in every implementation.
                elif not self.inner.get("trait") or item.kind == "assoc_type":
                    children[item.name] = item
        if self.kind in ("struct", "enum", "variant"):
            _, members, _ = self.layout()
            children |= {member.name: member for member in self.items(members)}
        for impl in self.impls():
            header = self.normalize([impl.inner[part] for part in ("trait", "for", "generics")]).text
            if not impl.inner["trait"]:
                children |= {f"{name}\n{header}": item for name, item in impl.children().items()}
            elif not impl.inner["blanket_impl"] and not impl.inner["is_negative"]:
                trait = self.path_of(impl.inner["trait"]["id"])[-1]
                if trait not in UNSTABLE_TRAITS:
                    children[f"<impl {trait}>\n{header}"] = impl
        return children

    def signature(self) -> Signature:
        match self.kind:
            case "module" | "impl":
                parts = []
            case "struct" | "enum" | "variant":
                form, _, _ = self.layout()
                is_form_visible = self.kind == "variant" or self.exhaustive_members() is not None
                parts = [self.inner.get("generics"), form if is_form_visible and form in ("tuple", "unit") else None]
            case "struct_field":
                parts = [self.inner]
            case "function":
                inputs = [[name == "self", its_type] for name, its_type in self.inner["sig"]["inputs"]]
                parts = [inputs, self.inner["sig"]["output"], self.inner["generics"], self.inner["header"]]
            case "constant" | "assoc_const" | "assoc_type" | "type_alias":
                parts = [self.inner["type"], self.inner.get("generics")]
            case _:
                raise NotImplementedError(f"{self.name} is a {self.kind}, which this script cannot compare")
        return self.normalize([self.kind, *parts])

    def normalize(self, parts: object) -> Signature:
        own_types = []

        def visit(value: object) -> object:
            match value:
                case {"id": int(number), "args": arguments}:
                    crate, *_, name = self.path_of(number)
                    if crate in CRATES:
                        own_types.append(self.definition_of(number))
                    return [name if crate in CRATES else f"{crate}::{name}", visit(arguments)]
                case dict():
                    return {key: visit(inner) for key, inner in value.items()}
                case list():
                    return [visit(inner) for inner in value]
            return value

        return Signature(json.dumps(visit(parts)), own_types)


def document(sources: Path) -> Item:
    """Returns the client's root module."""
    packages = [f"--package={crate.replace('_', '-')}" for crate in CRATES]
    # JSON output is an unstable option of the stable compiler.
    env = {**os.environ, "CARGO_TARGET_DIR": str(TARGET), "CARGO_PROFILE_DEV_DEBUG": "0", "RUSTC_BOOTSTRAP": "1",
           "RUSTDOCFLAGS": "-Z unstable-options --output-format json"}
    # Both source trees share the compiled dependencies, and cargo could take one tree's output for the other's.
    run("cargo", "clean", "--locked", *packages, cwd=sources, env=env)
    run("cargo", "doc", "--locked", "--no-deps", *packages, cwd=sources, env=env)
    crates = {}
    for crate in CRATES:
        output = TARGET / f"doc/{crate}.json"
        crates[crate] = json.loads(output.read_text())
        output.unlink()
    return Item(crates, CLIENT, crates[CLIENT]["root"])


def compare(released: Item, current: Item) -> list[tuple[str, str]]:
    """Returns each incompatible item and its change. The search is breadth-first, so each has its shortest path."""
    changes = []
    seen = set()
    queue = [(CLIENT, released, current)]
    removed_types = {item.id for name, item in released.children().items() if name not in current.children()}
    while queue:
        path, old, new = queue.pop(0)
        if (old.id, new.id) in seen:
            continue
        seen.add((old.id, new.id))
        if old.signature().text != new.signature().text:
            changes.append((path, "has a different type or signature"))
            continue
        for old_type, new_type in zip(old.signature().own_types, new.signature().own_types, strict=True):
            queue.append((f"{path} -> {old_type.name}", old_type, new_type))
        if (old_members := old.exhaustive_members()) is not None:
            if (new_members := new.exhaustive_members()) is None:
                changes.append((path, "became non_exhaustive, or gained a private member"))
            else:
                changes += [(path, f"is exhaustive, but gained `{name}`") for name in new_members - old_members]
        new_children = new.children()
        for key, child in old.children().items():
            child_path = f"{path}::{key.splitlines()[0]}"
            if key in new_children:
                queue.append((child_path, child, new_children[key]))
            # A conversion disappears with the other type, whose removal is reported itself.
            elif not any(own.id in removed_types for own in child.implemented_types()):
                changes.append((child_path, "was removed"))
    for crate in CRATES:
        count = sum(owner == crate for (owner, _), _ in seen)
        assert count, f"no item of {crate} was found: has rustdoc's format changed?"
        print(f"compared {count} items of {crate}")
    return sorted(changes)


def announced_names() -> set[str]:
    """The names in backticks under "Action required", in the changelog's first section."""
    section = (ROOT / "CHANGELOG.md").read_text().split("\n## ")[1]
    actions = section.partition("**Action required**")[2].partition("\n**")[0]
    return set(re.findall(r"`(\w+)`", actions))


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    announced = announced_names()
    breaks = []
    for path, change in compare(document(Path(sys.argv[1])), document(ROOT)):
        if re.split(r"::| -> ", path)[-1] in announced:
            print(f"announced: {path} {change}")
        else:
            breaks.append(f"{path} {change}")
    if breaks:
        sys.exit("\n".join(["these changes can break programs that use the released client:", *breaks]))


if __name__ == "__main__":
    main()
