"""Prints the public Rust API of crates, one line for each path, from rustdoc's JSON output.

usage: public_api.py DIRECTORY CRATE...

Types in signatures have their short names, and re-exports are followed, also into the other crates
in DIRECTORY. Moving an item therefore changes no line as long as its released path still works.
"""

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Json = Any

# The workspace's crates share these modules, which are not part of the API.
UNSTABLE_MODULES = {"internal"}
IGNORED_TRAITS = {
    "Freeze",
    "RefUnwindSafe",
    "StructuralPartialEq",
    "TrivialClone",
    "UnsafeUnpin",
    "UnwindSafe",
}


def joined(nodes: list[Json], separator: str = ", ") -> str:
    return separator.join(filter(None, map(render, nodes)))


def call(inputs: list[Json], output: Json) -> str:
    return f"({joined(inputs)})" + (f" -> {render(output)}" if output else "")


def render(node: Json) -> str:
    """Renders a type, a bound, generic arguments or generic parameters."""
    match node:
        case None | {"kind": {"type": {"is_synthetic": True}}}:
            return ""
        case str():
            return node
        case {"path": str(path), "args": arguments}:
            return path.rpartition("::")[2] + render(arguments)
        case {"angle_bracketed": {"args": arguments, "constraints": constraints}}:
            return f"<{joined(arguments + constraints)}>".replace("<>", "")
        case {"params": parameters, "where_predicates": predicates}:
            return f"<{joined(parameters + predicates)}>".replace("<>", "")
        case {"parenthesized": {"inputs": inputs, "output": output}}:
            return call(inputs, output)
        case {"sig": {"inputs": inputs, "output": output}}:
            return call([kind for _, kind in inputs], output)
        case {"borrowed_ref": {"lifetime": lifetime, "is_mutable": is_mutable, "type": target}}:
            return "&" + joined([lifetime, "mut" if is_mutable else None, target], " ")
        case {"tuple": members}:
            return f"({joined(members)})"
        case {"slice": element}:
            return f"[{render(element)}]"
        case {"array": {"type": element, "len": length}}:
            return f"[{render(element)}; {length}]"
        case {"impl_trait": bounds}:
            return "impl " + joined(bounds, " + ")
        case {"dyn_trait": {"traits": bounds}}:
            return "dyn " + joined(bounds, " + ")
        case {"qualified_path": {"self_type": owner, "name": name}}:
            return f"{render(owner)}::{name}"
        case {"name": name, "binding": binding}:
            return f"{name} = {render(binding)}"
        case {"name": name, "kind": {"type": {"bounds": bounds}}} | {"type": name, "bounds": bounds}:
            return joined([name, joined(bounds, " + ")], ": ")
        case {"trait": inner} | {"name": inner} | {"expr": inner}:
            return render(inner)
        case dict() if len(node) == 1:
            return render(*node.values())
        case list():
            return joined(node, " + ")
    raise ValueError(f"unsupported rustdoc node: {node}")


class Crate:
    """The rustdoc output of one crate."""

    def __init__(self, file: Path, workspace: dict[str, "Crate"]) -> None:
        self.references: list[Json] = []
        document = json.loads(file.read_text(), object_hook=self.note_reference)
        self.workspace = workspace
        self.items = {int(key): item for key, item in document["index"].items()}
        self.root = self.items[document["root"]]
        self.paths = {int(key): (*it["path"], it["kind"]) for key, it in document["paths"].items()}
        self.by_path = {self.paths.get(key): item for key, item in self.items.items()}

    def note_reference(self, node: Json) -> Json:
        if "args" in node and "id" in node:
            self.references.append(node)
        return node

    def mark_unstable_types(self) -> None:
        """Tells types that only an unstable module exports from released types of the same name."""
        for node in self.references:
            if UNSTABLE_MODULES.intersection(self.paths.get(node["id"], ())):
                _, item = self.find(node["id"])
                if item is not None and "is_exported" not in item:
                    node["path"] = f"unstable {item['name']}"

    def find(self, key: int) -> tuple["Crate", Json]:
        """Returns an item with the crate that defines it. An item of a dependency is None."""
        if key in self.items:
            return self, self.items[key]
        crate = self.workspace.get(self.paths[key][0], self)
        return crate, crate.by_path.get(self.paths[key])

    def exports(self, module: Json) -> dict[tuple[str, bool], tuple["Crate", Json]]:
        """Returns a module's public items. A function and a module can have the same name."""
        named, globbed = {}, {}
        for item in self.public(module["inner"]["module"]["items"]):
            use = item["inner"].get("use")
            crate, target = self.find(use["id"]) if use else (self, item)
            if use and use["is_glob"]:
                globbed.update(crate.exports(target))
            else:
                is_module = target is not None and "module" in target["inner"]
                named[(use or item)["name"], is_module] = crate, target
        return globbed | named

    def public(self, keys: list[int]) -> list[Json]:
        items = (self.items[key] for key in keys if key in self.items)
        return [item for item in items if item["visibility"] in ("public", "default")]

    def lines(self, path: str, item: Json) -> Iterator[str]:
        ((kind, inner),) = item["inner"].items()
        if kind == "module":
            for (name, _), (crate, member) in self.exports(item).items():
                if member is None:
                    yield f"{path}::{name} use"
                elif name not in UNSTABLE_MODULES:
                    yield from crate.lines(f"{path}::{name}", member)
            return
        item["is_exported"] = True
        yield f"{path} {self.declaration(item)}"
        if kind not in ("struct", "enum", "variant", "trait"):
            return
        members, traits = self.public(members_of(inner)), set()
        for block in (it["inner"]["impl"] for it in self.public(inner.get("impls", []))):
            if block["trait"] is None:
                members += self.public(block["items"])
            elif not block["blanket_impl"] and not block["is_negative"]:
                _, trait = self.find(block["trait"]["id"])
                if trait is None or trait["visibility"] == "public":
                    traits.add(render(block["trait"]))
        if traits - IGNORED_TRAITS:
            yield f"{path} impl {' + '.join(sorted(traits - IGNORED_TRAITS))}"
        for member in members:
            yield from self.lines(f"{path}::{member['name']}", member)

    def declaration(self, item: Json) -> str:
        ((kind, inner),) = item["inner"].items()
        if kind == "macro":
            return "macro"
        if kind == "struct_field":
            return f"field: {render(inner)}"
        generics = render(inner.get("generics"))
        if kind == "function":
            words = [word for word in ("const", "async") if inner["header"][f"is_{word}"]]
            words += [] if inner["has_body"] else ["required"]
            return " ".join([*words, f"fn{generics}{render(inner)}"])
        text = joined([kind + generics, inner.get("bounds"), inner.get("type")], ": ")
        members = members_of(inner)
        is_open = "non_exhaustive" in item["attrs"] or len(self.public(members)) < len(members)
        if kind in ("struct", "enum", "variant") and members and not is_open:
            # A further member would break literals and matches, so it must change this line.
            return f"{text} of exactly {len(members)}"
        return text


def members_of(inner: Json) -> list[int]:
    """Returns the variants of an enum, the items of a trait, or the fields of anything else."""
    match inner.get("kind", inner):
        case {"variants": keys} | {"items": keys} | {"tuple": keys}:
            return list(keys)
        case {"plain": {"fields": keys}} | {"struct": {"fields": keys}}:
            return list(keys)
    return []


def main() -> None:
    directory, *names = sys.argv[1:]
    workspace: dict[str, Crate] = {}
    workspace.update({file.stem: Crate(file, workspace) for file in Path(directory).glob("*.json")})

    def lines() -> set[str]:
        return {line for it in names for line in workspace[it].lines(it, workspace[it].root)}

    lines()  # This pass finds the exported types.
    for crate in workspace.values():
        crate.mark_unstable_types()
    print(*sorted(lines()), sep="\n")


if __name__ == "__main__":
    main()
