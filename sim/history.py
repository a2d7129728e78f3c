"""History of client operations with their call and return times. Pure.

Every written value is unique and is identified by its ETag. An operation with no response or an
unknown outcome (a 5xx, a broken connection) may take effect at any time after its call, or never.
"""

from __future__ import annotations

from dataclasses import dataclass, field

GET = "get"
PUT = "put"
PUT_IF_MATCH = "put-if-match"
PUT_IF_ABSENT = "put-if-absent"
DELETE = "delete"
DELETE_IF_MATCH = "delete-if-match"
LIST = "list"  # Version listing. Its value is the comma-separated ETags.
DISCARD = "discard"  # A delete that does not report whether the object existed.
READS = frozenset({GET, LIST})
CONDITIONAL = frozenset({PUT_IF_MATCH, PUT_IF_ABSENT, DELETE_IF_MATCH})

OK = "ok"
REFUSED = "refused"  # The precondition failed.
UNKNOWN = "unknown"


@dataclass(slots=True)
class Operation:
    """One operation on one key.

    `value` is the value written, or the value that a GET read (None if absent).
    """

    client: str
    kind: str
    key: str
    called_at: float
    value: str | None = None
    expected: str | None = None
    returned_at: float = float("inf")
    outcome: str = UNKNOWN

    def finish(self, now: float, outcome: str) -> None:
        """Record the operation's return time and outcome."""
        self.returned_at = now
        self.outcome = outcome


@dataclass(slots=True)
class History:
    """All operations of a run."""

    operations: list[Operation] = field(default_factory=list)

    def call(self, client: str, kind: str, key: str, now: float) -> Operation:
        """Record the start of an operation and return it."""
        operation = Operation(client, kind, key, now)
        self.operations.append(operation)
        return operation

    def by_key(self) -> dict[str, list[Operation]]:
        """Return each key's operations in call order."""
        keys: dict[str, list[Operation]] = {}
        for operation in self.operations:
            keys.setdefault(operation.key, []).append(operation)
        return {key: sorted(ops, key=lambda op: op.called_at) for key, ops in keys.items()}
