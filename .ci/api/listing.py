"""Turns rustdoc's JSON into lines, each of which says one thing that a program may rely on.

A compatible change only adds lines. So what must not grow is one line: the members of an exhaustive type, and the
required items of a trait. Items are listed by their public paths, also through re-exports of other crates, and
signatures name a type without its module, so that code may move.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, TypeAlias

Json: TypeAlias = Any

# Stable Rust cannot name the first four. The others come and go with every private `dyn` field.
UNPROMISED = {"Freeze", "StructuralPartialEq", "UnsafeUnpin", "TrivialClone", "UnwindSafe", "RefUnwindSafe"}


def tagged(value: Json) -> tuple[str, Json]:
    """Splits an enum of the JSON into its variant and its content."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def enclosed(before: str, parts: Iterable[str], after: str = "", between: str = ", ") -> str:
    text = between.join(parts)
    return before + text + after if text else ""


class Crate:
    """The JSON of one crate. `workspace` has all crates by name."""

    def __init__(self, file: Path, workspace: dict[str, Crate]) -> None:
        doc = json.loads(file.read_bytes())
        self.index = {int(id): item for id, item in doc["index"].items()}
        self.paths = {int(id): (item["kind"], *item["path"]) for id, item in doc["paths"].items()}
        self.ids = {path: id for id, path in self.paths.items() if id in self.index}
        self.root = self.index[doc["root"]]
        self.workspace = workspace

    def path(self, path: Json) -> str:
        name = self.paths.get(path["id"], path["path"].split("::"))[-1]
        if not path["args"]:
            return name
        kind, args = tagged(path["args"])
        if kind == "parenthesized":
            return name + self.call(args["inputs"], args["output"])
        constraints = [f"{each['name']} = {self.type(each['binding'])}" for each in args["constraints"]]
        return name + enclosed("<", [*map(self.type, args["args"]), *constraints], ">")

    def call(self, inputs: list[Json], output: Json) -> str:
        return f"({', '.join(map(self.type, inputs))})" + (f" -> {self.type(output)}" if output else "")

    def signature(self, sig: Json) -> str:
        return self.call([type for _, type in sig["inputs"]], sig["output"])

    def bounds(self, bounds: list[Json], before: str = ": ") -> str:
        return enclosed(before, sorted(map(self.type, bounds)), between=" + ")

    def type(self, value: Json) -> str:
        """Spells a type, a bound or a generic argument."""
        kind, it = tagged(value)
        match kind:
            case "generic" | "primitive" | "lifetime" | "outlives" | "param":
                return it
            case "type" | "equality":
                return self.type(it)
            case "const" | "constant":
                return it["expr"]
            case "resolved_path":
                return self.path(it)
            case "borrowed_ref":
                lifetime = f"{it['lifetime']} " if it["lifetime"] else ""
                return f"&{lifetime}{'mut ' * it['is_mutable']}{self.type(it['type'])}"
            case "tuple":
                return self.call(it, None)
            case "slice":
                return f"[{self.type(it)}]"
            case "array":
                return f"[{self.type(it['type'])}; {it['len']}]"
            case "function_pointer":
                return "fn" + self.signature(it["sig"])
            case "impl_trait" | "constraint":
                return self.bounds(it, "impl ")
            case "dyn_trait":
                traits = sorted(self.path(each["trait"]) for each in it["traits"])
                return "dyn " + " + ".join(filter(None, [*traits, it["lifetime"]]))
            case "trait_bound":
                return "?" * (it["modifier"] == "maybe") + self.path(it["trait"])
            case "use":
                return f"use<{', '.join(map(self.type, it))}>"
            case "qualified_path":
                return f"{self.type(it['self_type'])}::{it['name']}"
            case "bound_predicate":
                return self.type(it["type"]) + self.bounds(it["bounds"])
            case "lifetime_predicate":
                return it["lifetime"] + enclosed(": ", it["outlives"], between=" + ")
        raise SystemExit(f"{__file__} cannot spell {value}: add a case for it")

    def generics(self, generics: Json) -> str:
        """Spells the parameters and the `where` clause as one list."""
        parts = []
        for param in generics["params"]:
            _, it = tagged(param["kind"])
            if not it.get("is_synthetic"):
                parts.append(param["name"] + self.bounds(it.get("bounds", [])) + " = _" * bool(it.get("default")))
        return enclosed("<", parts + sorted(map(self.type, generics["where_predicates"])), ">")

    def resolve(self, id: int) -> tuple[Crate, Json]:
        """Finds the crate and the item that a `use` names; no item if it is from outside of the workspace."""
        if id in self.index:
            return self, self.index[id]
        path = self.paths.get(id)
        if path and (crate := self.workspace.get(path[1])) and path in crate.ids:
            return crate, crate.index[crate.ids[path]]
        return self, None

    def exports(self, module: Json) -> Iterator[tuple[str, Crate, Json]]:
        """Yields the name, the crate and the item of everything in a module."""
        for item in (self.index[id] for id in module["items"]):
            kind, it = tagged(item["inner"])
            if kind != "use":
                yield item["name"], self, item
                continue
            crate, target = self.resolve(it["id"])
            if not it["is_glob"]:
                yield it["name"], crate, target
            elif target and "module" in target["inner"]:
                yield from crate.exports(target["inner"]["module"])
            else:
                yield f"{it['name']}::*", self, None

    def members(self, path: str, ids: list[int]) -> Iterator[str]:
        for item in filter(None, map(self.index.get, ids)):
            yield from self.lines(f"{path}::{item['name']}", item)

    def shape(self, path: str, item: Json, form: str, ids: list[int], has_private: bool) -> Iterator[str]:
        yield from self.members(path, ids)
        if not has_private and "non_exhaustive" not in item["attrs"]:
            yield f"{path} is exhaustive: {form}({', '.join(sorted(self.index[id]['name'] for id in ids))})"

    def implementation(self, path: str, it: Json) -> Iterator[str]:
        if it["blanket_impl"] or it["is_negative"]:
            return
        generics, target = self.generics(it["generics"]), self.type(it["for"])
        if not it["trait"]:
            context = f" in impl{generics} {target}" if "<" in target else ""
            yield from (line + context for line in self.members(path, it["items"]))
        elif (trait := self.path(it["trait"])) not in UNPROMISED:
            items = [item for item in map(self.index.get, it["items"]) if item and "assoc_type" in item["inner"]]
            types = sorted(f"{item['name']} = {self.type(item['inner']['assoc_type']['type'])}" for item in items)
            yield f"{path} impl{'' if it['is_synthetic'] else generics} {trait} for {target}{enclosed(' with ', types)}"

    def lines(self, path: str, item: Json) -> Iterator[str]:
        """Yields the lines of an item and of everything in it."""
        kind, it = tagged(item["inner"])
        generics = self.generics(it["generics"]) if isinstance(it, dict) and "generics" in it else ""
        head = f"{path} {kind}{generics}"
        match kind:
            case "module":
                for name, crate, export in self.exports(it):
                    yield from crate.lines(f"{path}::{name}", export) if export else [f"{path}::{name} re-export"]
            case "function":
                head = f"{path} {'async ' * it['header']['is_async']}fn{generics}{self.signature(it['sig'])}"
                if it["header"]["is_const"]:
                    yield f"{path} is const"
            case "struct" | "variant":
                form, fields = tagged(it["kind"])
                if isinstance(fields, dict):
                    yield from self.shape(path, item, "fields", fields["fields"], fields["has_stripped_fields"])
                else:
                    yield from self.shape(path, item, form, fields or [], None in (fields or []))
            case "enum":
                yield from self.shape(path, item, "variants", it["variants"], it["has_stripped_variants"])
            case "trait":
                head += self.bounds(it["bounds"])
                yield from self.members(path, it["items"])
                required = sorted(self.index[id]["name"] for id in it["items"] if is_required(self.index[id]))
                yield f"{path} requires ({', '.join(required)})"
                if it["is_dyn_compatible"]:
                    yield f"{path} is dyn compatible"
            case "struct_field":
                head += f" {self.type(it)}"
            case "constant" | "static" | "assoc_const" | "type_alias":
                head += f" {self.type(it['type'])}"
            case "assoc_type":
                head += self.bounds(it["bounds"])
        yield head
        if kind in ("struct", "enum", "trait"):
            for each in filter(None, map(self.index.get, it["implementations" if kind == "trait" else "impls"])):
                yield from self.implementation(path, each["inner"]["impl"])


def is_required(item: Json) -> bool:
    kind, it = tagged(item["inner"])
    return not it[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]]
