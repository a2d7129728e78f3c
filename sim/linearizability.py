"""Is a history linearizable? Just-in-time linearization of one register at a time. Pure.

(After Lowe, "Testing for linearizability", 2017, and Wing & Gong.) Objects are independent, so each key is
judged alone. Events are walked in time order; a configuration is the register's value and the set of
pending operations that have already taken effect. When an operation returns, every configuration is
extended by pending operations until that operation has taken effect; none left means not linearizable.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from sim import history as h
from sim.history import Operation

CONFIGURATIONS_MAX = 2_000_000

State = Any  # of a name: for objects, the ETag
Config = tuple[State, frozenset[int]]
Rules = Callable[[Operation, State], tuple[bool, State]]


class Verdict(NamedTuple):
    """`valid`, or the key and the operation that cannot be placed. `undecided` when the search was cut."""

    valid: bool
    key: str = ""
    operation: Operation | None = None
    undecided: bool = False


class TooWide(Exception):
    """The search has more configurations than it may keep."""


def apply(operation: Operation, value: str | None) -> tuple[bool, str | None]:
    """Whether the operation's answer fits the register's value at its instant, and the value after it."""
    kind, outcome = operation.kind, operation.outcome
    if kind == h.GET:
        return operation.value == value, value
    holds = {
        h.PUT: True,
        h.DISCARD: True,
        h.PUT_IF_MATCH: value is not None and value == operation.expected,
        h.PUT_IF_ABSENT: value is None,
        h.DELETE: value is not None,
        h.DELETE_IF_MATCH: value is not None and value == operation.expected,
    }[kind]
    after = None if kind in {h.DELETE, h.DELETE_IF_MATCH, h.DISCARD} else operation.value
    if outcome == h.OK:
        return holds, after
    if outcome == h.REFUSED:
        return not holds, value
    return True, after if holds else value


def without_unseen(operations: list[Operation]) -> list[Operation]:
    """The same without writes that have no answer and whose value nobody saw: they may never have taken effect."""
    seen = {etag for op in operations if op.kind in h.READS for etag in (op.value or "").split(",")}
    seen |= {op.expected or "" for op in operations if op.kind in h.CONDITIONAL}
    return [op for op in operations if op.outcome != h.UNKNOWN or not op.value or op.value in seen]


def check_key(operations: list[Operation], rules: Rules = apply) -> Operation | None:
    """None when the operations of one key are linearizable, else the first that cannot be placed. Raises TooWide."""
    few = without_unseen(operations)
    if len(few) < len(operations):
        with contextlib.suppress(TooWide):
            if _check(few, rules) is None:
                return None  # in most histories, and found in much less time
    return _check(operations, rules)


def _check(operations: list[Operation], rules: Rules) -> Operation | None:
    useful = [op for op in operations if not (op.kind == h.GET and op.outcome == h.UNKNOWN)]
    events: list[tuple[float, int, int]] = []
    for number, operation in enumerate(useful):
        events.append((operation.called_at, 0, number))
        if operation.outcome != h.UNKNOWN:
            events.append((operation.returned_at, 1, number))
    events.sort()
    pending: dict[int, Operation] = {}
    configs: set[Config] = {(None, frozenset())}
    for _, is_return, number in events:
        if not is_return:
            pending[number] = useful[number]
            continue
        configs = _linearize(configs, pending, number, rules)
        if not configs:
            return useful[number]
        del pending[number]
    return None


def _linearize(
    configs: set[Config], pending: dict[int, Operation], number: int, rules: Rules
) -> set[Config]:
    """Configurations in which operation `number` has taken effect (and is then forgotten)."""
    done: set[Config] = set()
    seen = set(configs)
    stack = list(configs)
    while stack:
        value, taken = stack.pop()
        if number in taken:
            done.add((value, taken - {number}))
            continue
        tried: set[tuple[str, str | None, str | None]] = set()
        for other, operation in pending.items():
            if other in taken:
                continue
            is_open = operation.outcome == h.UNKNOWN
            if is_open:  # of those that are alike, one stands for all
                alike = (operation.kind, operation.value, operation.expected)
                if alike in tried:
                    continue
                tried.add(alike)
            fits, after = rules(operation, value)
            if not fits or (
                is_open and after == value
            ):  # what changes nothing may as well never happen
                continue
            config = (after, taken | {other})
            if config not in seen:
                seen.add(config)
                stack.append(config)
        if len(seen) > CONFIGURATIONS_MAX:
            raise TooWide
    return done


def check(histories: Iterable[tuple[str, list[Operation]]], rules: Rules = apply) -> Verdict:
    """Judge all keys. `rules`: what an operation does to the state of a name, and which answers fit."""
    undecided = False
    for key, operations in histories:
        try:
            bad = check_key(operations, rules)
        except TooWide:
            undecided = True
            continue
        if bad is not None:
            return Verdict(valid=False, key=key, operation=bad)
    return Verdict(valid=not undecided, undecided=undecided)
