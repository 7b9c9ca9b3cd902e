"""Describes each item by facts, which are short texts.

Most facts are offers, on which a program may rely: `fn(u8) -> bool`, `impl Clone`. Losing one is a break.
Those that begin with `needs` are demands on the program: `needs T0: Send`. Gaining one is a break.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from .scope import PRIVATE, Scope, lifetimes, parameters
from .workspace import PUBLIC, Item, Json, Workspace, tagged

DEMAND = "needs "
# Begins the only fact of a second path to a type.
SAME_AS = "= "
TYPES = ("struct", "enum", "trait")
# Functions and macros can share their names with modules.
SUFFIXES = {"function": "()", "macro": "!"}
# Programs cannot name these, or have no use for them as bounds.
IGNORED_TRAITS = {"Drop", "Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}
# Nearly any new private field can cost a type these, so they are kept only for the types that the public crates name.
UNWIND_TRAITS = {"panic::RefUnwindSafe", "panic::UnwindSafe"}
FUTURE = re.compile(r"impl Future<Output = (.*)>(?: \+ Send)?(?: \+ 'static)?|Pin<Box<dyn Future<Output = (.*)>(?: \+ Send)?>>")


class Key(NamedTuple):
    path: str
    # Such as `.field`, `::method()` or `::Variant.0`. Empty for the item itself.
    member: str = ""

    def __str__(self) -> str:
        return self.path + self.member


@dataclass
class Entry:
    facts: set[str]
    place: str
    is_marked: bool
    # Whether one of the public crates has an unmarked path to the item, or to the type of this member.
    is_public: bool
    # Those of its facts that come from a marked `impl`.
    marked_facts: set[str] = field(default_factory=set)


class Member(NamedTuple):
    name: str
    facts: set[str]
    item: Item
    is_in_marked: bool = False


def mentions(fact: str) -> list[Key]:
    """The types and traits of the workspace in a fact."""
    return [Key(path) for path in re.findall(r"\bbruit_\w+(?:::\w+)+", fact)]


def describe(workspace: Workspace) -> dict[Key, Entry]:
    entries: dict[Key, Entry] = {}
    for item, exports in workspace.exports.items():
        name, is_public = workspace.name(item), any(it.is_public for it in exports)
        scope = Scope(workspace, item.crate)
        if item.kind in TYPES:
            scope = scope.within(item.inner["generics"])

        for export in exports:
            facts = {f"{SAME_AS}{name}"} if item.kind in TYPES and export.path != name else of_item(scope, item)
            entries[Key(export.path + SUFFIXES.get(item.kind, ""))] = Entry(facts, item.place, export.is_marked, is_public)

        for member in members(scope, item) if item.kind in TYPES else []:
            is_marked = member.item.is_marked or member.is_in_marked or all(it.is_marked for it in exports)
            # Several `impl` blocks of a generic type can have methods of one name.
            entry = entries.setdefault(Key(str(name), member.name), Entry(set(), member.item.place, is_marked, is_public))
            entry.facts |= member.facts

    # An `impl` can be in another crate than its type, and then the type does not list it.
    for item in workspace.items.values():
        if item.kind == "impl" and item.inner["trait"] and not item.inner["is_negative"]:
            add_impl(entries, Scope(workspace, item.crate), item)
    return entries


def add_impl(entries: dict[Key, Entry], scope: Scope, block: Item) -> None:
    scope = within_impl(scope, block)
    subject, trait = scope.names["Self"], scope.path(block.inner["trait"])
    owners = [key for key in mentions(f"{subject} {trait}") if key in entries]
    if not owners or PRIVATE in subject + trait or trait in IGNORED_TRAITS:
        return
    owner = entries[owners[0]]
    if trait in UNWIND_TRAITS and not owner.is_public:
        return

    parts = [f"impl {trait}" if subject == owners[0].path else f"impl {trait} for {subject}"]
    types = [it for it in scope.workspace.children(block, block.inner["items"]) if it.kind == "assoc_type"]
    parts += sorted(f"with {it.name} = {scope.type(it.inner['type'])}" for it in types)
    parts += sorted(f"if {it}" for it in scope.predicates(block.inner["generics"]))
    owner.facts.add(" ".join(parts))
    if block.is_marked:
        owner.marked_facts.add(" ".join(parts))


def within_impl(scope: Scope, block: Item) -> Scope:
    scope = Scope(scope.workspace, block.crate).within(block.inner["generics"])
    return scope.binding({"Self": scope.type(block.inner["for"])})


def members(scope: Scope, item: Item) -> Iterator[Member]:
    children = scope.workspace.children
    if item.kind == "trait":
        for it in children(item, item.inner["items"]):
            yield Member(f"::{it.name}{SUFFIXES.get(it.kind, '')}", of_trait_member(scope, it), it)
        return

    arguments = f"<{', '.join(scope.names.values())}>" if scope.names else ""
    scope = scope.binding({"Self": f"{scope.workspace.name(item)}{arguments}"})
    for it in pub_fields(scope, item):
        yield Member(f".{it.name}", {scope.type(it.inner)}, it)
    for variant in children(item, item.inner.get("variants", [])):
        yield Member(f"::{variant.name}", of_item(scope, variant), variant)
        for it in pub_fields(scope, variant):
            yield Member(f"::{variant.name}.{it.name}", {scope.type(it.inner)}, it, variant.is_marked)

    for block in children(item, item.inner["impls"]):
        for it in children(block, [] if block.inner["trait"] else block.inner["items"]):
            if it.is_pub:
                inner = within_impl(scope, block)
                facts = of_item(inner, it) | of_bounds(inner.predicates(block.inner["generics"]))
                yield Member(f"::{it.name}{SUFFIXES.get(it.kind, '')}", facts, it, block.is_marked)


def field_keys(item: Item) -> list[Any]:
    shape, inner = tagged(item.inner.get("kind", "unit"))
    return list(inner if shape == "tuple" else inner["fields"] if inner else [])


def pub_fields(scope: Scope, item: Item) -> list[Item]:
    return [it for it in scope.workspace.children(item, field_keys(item)) if it.is_pub]


def of_item(scope: Scope, item: Item) -> set[str]:
    if item.kind == "function":
        return of_function(scope, item)
    if item.kind in ("constant", "assoc_const", "static"):
        # A reference in these is 'static, whether it says so or not.
        return {("static " if item.kind == "static" else "const ") + scope.type(item.inner["type"]).replace("&'static ", "&")}
    if item.kind == "type_alias":
        return {"type " + scope.within(item.inner["generics"]).type(item.inner["type"])}
    if item.kind == "use":
        return {"use " + scope.foreign(item.inner["id"])}
    if item.kind == "variant":
        return of_shape(scope, item)
    if item.kind in TYPES:
        details = of_trait(scope, item) if item.kind == "trait" else of_shape(scope, item)
        return {item.kind} | details | of_parameters(scope, item.inner["generics"])
    return {item.kind}


def of_shape(scope: Scope, item: Item) -> set[str]:
    """Whether a program can build or match this in full. Then it must not grow, not even by a marked or private member."""
    if item.may_grow or len(pub_fields(scope, item)) < len(field_keys(item)):
        return set()
    if item.kind == "enum":
        return {f"exhaustive {len(item.inner['variants'])}"}
    shape, inner = tagged(item.inner["kind"])
    count = len(field_keys(item))
    return {"unit" if inner is None else f"exhaustive ({count})" if shape == "tuple" else f"exhaustive {{{count}}}"}


def of_parameters(scope: Scope, generics: Json) -> set[str]:
    facts = of_bounds(scope.predicates(generics))
    for name, declared in parameters(generics):
        name = scope.names[name]
        facts |= {f"takes {name}", f"{name} = {scope.default(declared)}" if declared["default"] else DEMAND + name}
    if count := sum("lifetime" in it["kind"] for it in generics["params"]):
        facts |= exactly([f"lifetimes {count}"])
    return facts


def of_bounds(predicates: Iterable[str]) -> set[str]:
    return {it if it.endswith("?Sized") else DEMAND + it for it in predicates}


def exactly(facts: Iterable[str]) -> set[str]:
    """Facts that can neither go nor come."""
    return {prefix + it.removeprefix(DEMAND) for it in facts for prefix in ("", DEMAND)}


def of_trait(scope: Scope, item: Item) -> set[str]:
    facts = exactly(f"Self: {it}" for it in scope.bounds(item.inner["bounds"]))
    for it in scope.workspace.children(item, item.inner["items"]):
        if not it.inner[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[it.kind]]:
            facts.add(DEMAND + it.name)
    return facts | ({"dyn"} if item.inner["is_dyn_compatible"] else set())


def of_trait_member(scope: Scope, item: Item) -> set[str]:
    """Programs also implement these, so what would be harmless to a caller is a break too."""
    if item.kind == "assoc_type":
        return {"type"} | exactly(scope.bounds(item.inner["bounds"]))
    facts = of_function(scope, item, is_in_trait=True) if item.kind == "function" else of_item(scope, item)
    return facts | exactly(it for it in facts if it.startswith(DEMAND))


def of_function(scope: Scope, item: Item, is_in_trait: bool = False) -> set[str]:
    generics, header, signature = item.inner["generics"], item.inner["header"], item.inner["sig"]
    scope = scope.within(generics)
    facts = of_bounds(scope.predicates(generics)) | {f"{DEMAND}to borrow #{it}" for it in borrowed(item)}
    if header["is_const"]:
        facts.add("const")

    inputs = []
    for number, (name, given) in enumerate(signature["inputs"]):
        if "impl_trait" in given:
            inputs.append("impl")
            facts |= of_bounds(f"#{number}: {it}" for it in scope.bounds(given["impl_trait"]))
        else:
            inputs.append(scope.type(given).replace(scope.names.get("Self", "Self"), "self") if name == "self" else scope.type(given))

    # To its callers, a function that returns a future is an `async fn`. A box only adds that they can name the future's type.
    output, is_async = scope.type(signature["output"]), header["is_async"]
    is_boxed = False
    if not is_async and not is_in_trait and (future := FUTURE.fullmatch(output)):
        is_boxed = bool(future[2])
        facts |= {"Send"} if is_boxed and output.endswith("+ Send>>") else set()
        output, is_async = future[1] or future[2], True
    if is_boxed:
        facts.add("boxed")
    elif is_async and item.crate in PUBLIC:
        # rustdoc does not say whether it is. Assuming so keeps a box without `Send` from taking its place.
        facts.add("Send")

    names = ", ".join(scope.names[name] for name, _ in parameters(generics))
    head = ("async fn" if is_async else "fn") + (f"<{names}>" if names else "")
    return facts | {f"{head}({', '.join(inputs)}) -> {output}".removesuffix(" -> ()")}


def borrowed(function: Item) -> list[int]:
    """The arguments that stay borrowed while the result lives."""
    inputs = function.inner["sig"]["inputs"]
    given = [lifetimes(it) - {"*"} for _, it in inputs]
    kept = lifetimes(function.inner["sig"]["output"])
    candidates = [number for number, names in enumerate(given) if names]
    if function.inner["header"]["is_async"] or "*" in kept:
        return candidates

    # An elided lifetime is that of `&self`, or else of the only argument that has one. Either is the first candidate.
    elided = candidates[:1] if "'_" in kept else []
    return elided + [number for number in candidates if given[number] & (kept - {"'_"})]
