"""Linearizability checker using just-in-time linearization, one register at a time. Pure.

It follows Lowe, "Testing for linearizability" (2017), and Wing & Gong. Objects are independent, so
each key is checked separately. Events are processed in time order. A configuration is the
register's value plus the set of pending operations that have already taken effect.

When an operation returns, every configuration is extended with pending operations until that
operation has taken effect. If no configuration remains, the history is not linearizable.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from sim import history as h
from sim.history import Operation

CONFIGURATIONS_MAX = 2_000_000
# A restarting node fails many requests. A short horizon keeps few of them pending at once.
HORIZONS_S = (0.1, 1.0, 8.0, 40.0, math.inf)

State = Any  # State of one name. For objects, this is the ETag.
Config = tuple[State, frozenset[int]]
Model = Callable[[Operation, State], tuple[bool, State]]


class Verdict(NamedTuple):
    """Result of a check.

    If not `valid`, it names the key and the operation that cannot be linearized. `undecided` means
    that the search hit its size limit.
    """

    valid: bool
    key: str = ""
    operation: Operation | None = None
    undecided: bool = False


class SearchLimitExceeded(Exception):
    """Error raised when the search exceeds `CONFIGURATIONS_MAX` configurations."""


def apply(operation: Operation, value: str | None) -> tuple[bool, str | None]:
    """Return whether an operation's result matches `value`, and the value afterwards."""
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


def drop_unobserved_writes(operations: list[Operation]) -> list[Operation]:
    """Drop unacknowledged writes whose value was never observed.

    Such writes may never have taken effect.
    """
    observed = {
        etag for op in operations if op.kind in h.READS for etag in (op.value or "").split(",")
    }
    observed |= {op.expected or "" for op in operations if op.kind in h.CONDITIONAL}
    return [
        op for op in operations if op.outcome != h.UNKNOWN or not op.value or op.value in observed
    ]


def check_key(operations: list[Operation], rules: Model = apply) -> Operation | None:
    """Return the first operation on a key that cannot be linearized, or None.

    Raises:
        SearchLimitExceeded: The search space is too large.
    """
    reduced = drop_unobserved_writes(operations)
    # An order that a restricted search finds is also an order of the full history. Such a search
    # is much faster, because unacknowledged operations multiply the configurations while pending.
    if any(op.outcome == h.UNKNOWN for op in operations):
        for horizon_s in HORIZONS_S:
            with contextlib.suppress(SearchLimitExceeded):
                if _check(reduced, rules, horizon_s) is None:
                    return None
    return _check(operations, rules, math.inf)


def _check(operations: list[Operation], rules: Model, horizon_s: float) -> Operation | None:
    """Search for orders in which unacknowledged operations act within `horizon_s`, or never."""
    useful = [op for op in operations if not (op.kind == h.GET and op.outcome == h.UNKNOWN)]
    events: list[tuple[float, int, int]] = []
    for number, operation in enumerate(useful):
        events.append((operation.called_at, 0, number))
        if operation.outcome != h.UNKNOWN:
            events.append((operation.returned_at, 1, number))
        elif horizon_s < math.inf:
            events.append((operation.called_at + horizon_s, 1, number))
    events.sort()
    pending: dict[int, Operation] = {}
    configs: set[Config] = {(None, frozenset())}
    for _, is_return, number in events:
        if not is_return:
            pending[number] = useful[number]
            continue
        if useful[number].outcome == h.UNKNOWN:
            configs = {(value, applied - {number}) for value, applied in configs}
        else:
            configs = _linearize(configs, pending, number, rules)
        if not configs:
            return useful[number]
        del pending[number]
    return None


def _linearize(
    configs: set[Config], pending: dict[int, Operation], number: int, rules: Model
) -> set[Config]:
    """Extend `configs` with pending operations until operation `number` has taken effect.

    Return the resulting configurations. Because the operation has returned and is no longer
    pending, `number` is removed from each configuration's set of applied operations.
    """
    done: set[Config] = set()
    visited = set(configs)
    stack = list(configs)
    while stack:
        value, applied = stack.pop()
        if number in applied:
            done.add((value, applied - {number}))
            continue
        tried: set[tuple[str, str | None, str | None]] = set()
        for other, operation in pending.items():
            if other in applied:
                continue
            is_unknown = operation.outcome == h.UNKNOWN
            if is_unknown:  # Try only one of several identical pending operations.
                signature = (operation.kind, operation.value, operation.expected)
                if signature in tried:
                    continue
                tried.add(signature)
            is_consistent, after = rules(operation, value)
            if not is_consistent or (
                is_unknown and after == value
            ):  # A pending operation without effect can be treated as never applied.
                continue
            config = (after, applied | {other})
            if config not in visited:
                visited.add(config)
                stack.append(config)
        if len(visited) > CONFIGURATIONS_MAX:
            raise SearchLimitExceeded
    return done


def check(histories: Iterable[tuple[str, list[Operation]]], rules: Model = apply) -> Verdict:
    """Check every key's history for linearizability.

    `rules` defines how an operation changes a name's state and which results are valid.
    """
    undecided = False
    for key, operations in histories:
        try:
            bad = check_key(operations, rules)
        except SearchLimitExceeded:
            undecided = True
            continue
        if bad is not None:
            return Verdict(valid=False, key=key, operation=bad)
    return Verdict(valid=not undecided, undecided=undecided)
