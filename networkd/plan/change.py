"""Incremental updates of nftables tables. Pure.

Replacing a table takes time proportional to its size: adding one port takes 0.4 s with two hundred
guests. A table whose loaded contents are known is therefore patched instead. Only the differing
chains, sets and elements change, in one atomic transaction. Tracked connections are separate from
tables and are unaffected.

The parser reads the text that the other modules of this package generate. If it cannot parse a
table or change it in place (a chain's hook, a set's type), the table is replaced completely.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

import msgspec

from networkd.plan.plan import Table

HOOK = re.compile(r"(type [^;]+;(?: policy \w+;)?)\s*(.*)")
SET_ELEMENTS = re.compile(r"(.*?)\s*elements = \{ (.*) \};$")


class Part(msgspec.Struct, frozen=True):
    """A chain with its rules, or a set or map with its elements.

    In a set, the values of `elements` are empty. `head` is the declaration, which cannot be changed
    in place.
    """

    kind: str
    name: str
    head: str = ""
    rules: tuple[str, ...] = ()
    elements: dict[str, str] = {}


def parse_table(text: str) -> dict[str, Part]:
    """Parse a table's text into parts by name, raising ValueError if it is malformed."""
    parts: dict[str, Part] = {}
    lines = iter(line.strip() for line in text.splitlines())
    for line in lines:
        if not line:
            continue
        start, brace, rest = line.partition("{")
        kind, _, name = start.strip().partition(" ")
        if not brace or kind not in {"chain", "set", "map"} or name in parts:
            raise ValueError(f"{line[:80]!r} does not start a chain, set or map")
        if kind == "chain":
            parts[name] = _chain(name, rest.strip(), lines)
        else:
            parts[name] = _parse_set(kind, name, rest.strip())
    return parts


def _chain(name: str, first: str, lines: Iterator[str]) -> Part:
    hook = HOOK.fullmatch(first)
    head, rest = (hook[1], hook[2]) if hook else ("", first)
    if rest.endswith("}"):  # The whole chain is on one line.
        rules = [rule_text.strip() for rule_text in rest[:-1].split(";")]
    else:
        rules = [rest]
        for line in lines:
            if line == "}":
                break
            rules.append(line)
        else:
            raise ValueError(f"chain {name} is not terminated")
    return Part("chain", name, head, tuple(rule for rule in rules if rule))


def _parse_set(kind: str, name: str, rest: str) -> Part:
    if not rest.endswith("}"):
        raise ValueError(f"{kind} {name} is not terminated")
    rest = rest[:-1].strip()
    match = SET_ELEMENTS.fullmatch(rest)
    if match is None:
        return Part(kind, name, rest)
    pairs = (element.partition(" : ") for element in match[2].split(", "))
    return Part(kind, name, match[1], elements={key: value for key, _, value in pairs})


def diff_table(before: Table, after: Table) -> str | None:
    """Return the `nft` commands that turn `before` into `after`.

    Return None if the table must be replaced instead.
    """
    try:
        old, new = parse_table(before.text), parse_table(after.text)
    except ValueError:
        return None
    both = old.keys() & new.keys()
    if any((old[name].kind, old[name].head) != (new[name].kind, new[name].head) for name in both):
        return None
    table_ref = f"{after.family} {after.name}"
    return "\n".join(_commands(table_ref, old, new))


def _commands(table_ref: str, old: dict[str, Part], new: dict[str, Part]) -> Iterator[str]:
    """Yield the `nft` commands that turn the chains, sets and maps in `old` into those in `new`.

    Each object is added before any rule refers to it, and deleted after the last reference is gone.
    """
    added = [part for name, part in new.items() if name not in old]
    removed = [part for name, part in old.items() if name not in new]
    changed = [part for name, part in new.items() if name in old and old[name] != part]
    for part in sorted(added, key=lambda candidate: candidate.kind == "chain"):
        head = f" {{ {part.head} }}" if part.head else ""
        yield f"add {part.kind} {table_ref} {part.name}{head}"
    for part in [*added, *changed]:
        if part.kind == "chain":
            if part.name in old:
                yield f"flush chain {table_ref} {part.name}"
            for rule in part.rules:
                yield f"add rule {table_ref} {part.name} {rule}"
    for part in [*added, *changed]:
        if part.kind != "chain":
            old_elements = old[part.name].elements if part.name in old else {}
            yield from _elements(table_ref, part, old_elements)
    for part in removed:  # Flush all removed parts first, because they may reference each other.
        yield f"flush {part.kind} {table_ref} {part.name}"
    for part in removed:
        yield f"delete {part.kind} {table_ref} {part.name}"


def _elements(table_ref: str, part: Part, old_elements: dict[str, str]) -> Iterator[str]:
    stale = [key for key, value in old_elements.items() if part.elements.get(key) != value]
    fresh = {key: value for key, value in part.elements.items() if old_elements.get(key) != value}
    # New intervals must not overlap the intervals that they replace.
    if stale and "interval" in part.head:
        yield f"flush set {table_ref} {part.name}"
        stale, fresh = [], part.elements
    if stale:
        yield f"delete element {table_ref} {part.name} {{ {', '.join(stale)} }}"
    if fresh:
        pairs = (f"{key} : {value}" if value else key for key, value in fresh.items())
        yield f"add element {table_ref} {part.name} {{ {', '.join(pairs)} }}"
