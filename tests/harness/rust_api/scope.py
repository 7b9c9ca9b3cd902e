"""Writes types so that two spellings of one type give the same text.

Aliases and `Self` are expanded, type parameters are numbered, bounds are sorted, and lifetimes other than 'static are left out.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Any

from .workspace import Item, Json, Workspace, tagged

# Stands before a type of the workspace that no program can name.
PRIVATE = "private::"
# Modules of the standard library whose names would add nothing.
OBVIOUS = {"boxed", "clone", "cmp", "convert", "default", "future", "marker", "ops", "option", "pin", "result", "string", "vec"}
# rustdoc does not say what the aliases of other projects stand for.
FOREIGN_ALIASES = {
    "io::Result": "Result<{}, io::Error>",
    "futures_core::future::BoxFuture": "Pin<Box<dyn Future<Output = {}> + Send>>",
    "futures_core::future::LocalBoxFuture": "Pin<Box<dyn Future<Output = {}>>>",
}


def parameters(generics: Json) -> list[tuple[str, Json]]:
    """The type and const parameters that a program can give, each with its declaration."""
    found = [(it["name"], *tagged(it["kind"])) for it in generics["params"]]
    return [(name, inner) for name, kind, inner in found if kind != "lifetime" and not inner.get("is_synthetic")]


def lifetimes(value: Any) -> set[str]:
    """The lifetimes in a type, with '_ for an elided one. An `impl Trait` that captures all of them has `*`."""
    if isinstance(value, list):
        return {name for it in value for name in lifetimes(it)}
    # What a callback borrows is its own affair.
    if not isinstance(value, dict) or "parenthesized" in value or "function_pointer" in value:
        return set()

    found = lifetimes(list(value.values()))
    if "borrowed_ref" in value:
        found.add(value["borrowed_ref"]["lifetime"] or "'_")
    if isinstance(value.get("lifetime"), str):
        found.add(value["lifetime"])
    if "impl_trait" in value and not any("use" in it or it.get("outlives") == "'static" for it in value["impl_trait"]):
        found.add("*")
    return found - {"'static"}


@dataclass(frozen=True)
class Scope:
    """A place in a crate, with the texts for `Self` and for the type parameters that are declared there."""

    workspace: Workspace
    crate: str
    names: dict[str, str] = field(default_factory=dict)

    def within(self, generics: Json) -> Scope:
        first = len(self.names.keys() - {"Self"})
        return self.binding({name: f"T{number}" for number, (name, _) in enumerate(parameters(generics), first)})

    def binding(self, names: dict[str, str]) -> Scope:
        return replace(self, names=self.names | names)

    def type(self, value: Json | None) -> str:
        kind, it = tagged(value or {"tuple": []})
        if kind == "resolved_path":
            return self.path(it)
        if kind in ("generic", "primitive"):
            return self.names.get(it, str(it))
        if kind == "tuple":
            return f"({', '.join(map(self.type, it))})"
        if kind == "slice":
            return f"[{self.type(it)}]"
        if kind == "array":
            return f"[{self.type(it['type'])}; {self.names.get(it['len'], it['len'])}]"
        if kind == "borrowed_ref":
            lifetime = "'static " if it["lifetime"] == "'static" else ""
            return f"&{lifetime}{'mut ' if it['is_mutable'] else ''}{self.type(it['type'])}"
        if kind == "function_pointer":
            return "fn" + self.call([given for _, given in it["sig"]["inputs"]], it["sig"]["output"])
        if kind == "impl_trait":
            return "impl " + " + ".join(self.bounds(it))
        if kind == "dyn_trait":
            return "dyn " + " + ".join(sorted(self.path(bound["trait"]) for bound in it["traits"]))
        if kind == "qualified_path":
            return f"<{self.type(it['self_type'])}>::{it['name']}"
        raise ValueError(f"{self.crate} has a kind of type that {__file__} has yet to learn: {value}")

    def call(self, inputs: list[Json], output: Json | None) -> str:
        return f"({', '.join(map(self.type, inputs))}) -> {self.type(output)}".removesuffix(" -> ()")

    def path(self, path: Json) -> str:
        item = self.workspace.find(self.crate, path["id"])
        name = (self.workspace.name(item) or PRIVATE + item.name) if item else self.foreign(path["id"])
        kind, given = tagged(path["args"] or {"angle_bracketed": {"args": [], "constraints": []}})
        if kind == "parenthesized":
            return name + self.call(given["inputs"], given["output"])

        arguments = [self.term(it) for it in given["args"] if "lifetime" not in it]
        if item and item.kind == "type_alias":
            return self.expand(item, arguments)
        if name in FOREIGN_ALIASES:
            return FOREIGN_ALIASES[name].format(*arguments)

        arguments = ["'static" for it in given["args"] if it == {"lifetime": "'static"}] + arguments
        arguments += sorted(map(self.constraint, given["constraints"]))
        return f"{name}<{', '.join(arguments)}>" if arguments else name

    def foreign(self, key: Any) -> str:
        path: list[str] = self.workspace.summaries[self.crate][str(key)]["path"]
        if path[0] not in ("std", "core", "alloc"):
            return "::".join(path)
        # Compilers move items between these three, and between their private modules.
        return path[-1] if path[1] in OBVIOUS else f"{path[1]}::{path[-1]}"

    def expand(self, alias: Item, arguments: list[str]) -> str:
        scope = Scope(self.workspace, alias.crate)
        for number, (name, declared) in enumerate(parameters(alias.inner["generics"])):
            scope = scope.binding({name: arguments[number] if number < len(arguments) else scope.default(declared)})
        return scope.type(alias.inner["type"])

    def default(self, parameter: Json) -> str:
        return parameter["default"] if isinstance(parameter["default"], str) else self.type(parameter["default"])

    def term(self, term: Json) -> str:
        kind, it = tagged(term)
        return self.type(it) if kind == "type" else self.names.get(it["expr"], str(it["expr"]))

    def constraint(self, constraint: Json) -> str:
        kind, it = tagged(constraint["binding"])
        return f"{constraint['name']} = {self.term(it)}" if kind == "equality" else f"{constraint['name']}: {' + '.join(self.bounds(it))}"

    def bounds(self, bounds: list[Json]) -> list[str]:
        traits = [it["trait_bound"] for it in bounds if "trait_bound" in it]
        texts = sorted("?" * (it["modifier"] == "maybe") + self.path(it["trait"]) for it in traits)
        return texts + ["'static"] * ({"outlives": "'static"} in bounds)

    def predicates(self, generics: Json) -> set[str]:
        """Each single bound, whether it stands at its parameter or after `where`."""
        bounded = [(self.names[name], declared.get("bounds", [])) for name, declared in parameters(generics)]
        clauses = [it["bound_predicate"] for it in generics["where_predicates"] if "bound_predicate" in it]
        bounded += [(self.type(it["type"]), it["bounds"]) for it in clauses]
        return {f"{subject}: {bound}" for subject, bounds in bounded for bound in self.bounds(bounds)}
