"""Retry state of a register mutation, and the rules for when it retries or fails."""

from __future__ import annotations

from core import limits
from core.errors import Full, Refused, Unavailable, UnknownOutcome
from store.register.propose import Blocked
from store.register.register_types import Decide, NewRecord, StoredRecord

ROUND_TIMEOUT_S = 3.0
NO_MAJORITY_S = 2.5  # How long to wait for replicas to return before responding with 503.


class Attempt:
    """State that one mutation keeps between rounds.

    `sent` means that one of its accepts has been sent. `request_id` is the ballot of its first
    accept, or the ID shared with other callers that may attempt the same change.

    A `resumable` attempt belongs to a caller that handles Stale by passing the same attempt again,
    with the register's new address. The lineage there shows whether a sent accept took effect.
    """

    __slots__ = ("request_id", "resumable", "sent", "want")

    def __init__(
        self, want: int, request_id: bytes = b"", *, sent: bool = False, resumable: bool = False
    ) -> None:
        self.resumable = resumable
        self.request_id = request_id
        self.sent = sent
        self.want = want


def call_decide(decide: Decide, current: StoredRecord) -> tuple[NewRecord | None, Refused | None]:
    """Call `decide`, and return (result, None), or (None, error) if it raises Refused.

    The caller raises the error only after a majority has confirmed the record `current`.
    """
    try:
        return decide(current), None
    except Refused as refusal:
        return None, refusal


def container_changed() -> UnknownOutcome:
    """Return the error for a mutation that has sent an accept and cannot be resumed."""
    return UnknownOutcome("Fenced", "the container changed while the write was in progress")


def raise_unless_retryable(
    outcome: Blocked, attempt: Attempt, waited_s: float, *, lost: bool
) -> None:
    """Raise if a mutation whose last round got no majority must not be retried.

    Raises:
        Full: The devices have no free space.
        UnknownOutcome: An accept was sent, and no time remains for another round.
        Unavailable: No accept was sent, and no majority responds or the deadline has passed.
    """
    if outcome.full:
        raise Full("InsufficientStorage", "the devices that store this name are full")
    if attempt.sent:
        if waited_s > limits.MUTATION_DEADLINE_S - ROUND_TIMEOUT_S:
            raise UnknownOutcome("UnknownOutcome", "the change may or may not take effect")
        return
    give_up = lost or (outcome.lost and waited_s > NO_MAJORITY_S)
    if give_up or waited_s > limits.MUTATION_DEADLINE_S:
        raise Unavailable("NoMajority", "no majority of the index replicas is responding")
