"""Tests that the linearizability checker accepts exactly the valid histories."""

from __future__ import annotations

import itertools

from hypothesis import given
from hypothesis import strategies as st

from sim import history as h
from sim.history import Operation
from sim.linearizability import apply, check_key


def op(  # Builds an operation concisely.
    kind: str,
    called: float,
    returned: float = float("inf"),
    outcome: str = h.OK,
    *,
    value: str | None = None,
    expected: str | None = None,
) -> Operation:
    return Operation("c", kind, "k", called, value, expected, returned, outcome)


def test_a_read_of_the_last_write_is_valid() -> None:
    assert check_key([op(h.PUT, 0, 1, value="a"), op(h.GET, 2, 3, value="a")]) is None


def test_a_stale_read_is_caught() -> None:
    """A read that began after a write was acknowledged must see it."""
    history = [
        op(h.PUT, 0, 1, value="a"),
        op(h.PUT, 2, 3, value="b"),
        op(h.GET, 4, 5, value="a"),
    ]
    assert check_key(history) is history[2]


def test_a_lost_write_is_caught() -> None:
    """An acknowledged object that reads as absent has been lost."""
    history = [op(h.PUT, 0, 1, value="a"), op(h.GET, 2, 3, value=None)]
    assert check_key(history) is history[1]


def test_two_winners_of_one_create_are_caught() -> None:
    """Only one of two create-if-absent operations may succeed."""
    history = [op(h.PUT_IF_ABSENT, 0, 5, value="a"), op(h.PUT_IF_ABSENT, 1, 6, value="b")]
    assert check_key(history) is not None


def test_unjustified_rejection_is_caught() -> None:
    """A write whose condition held at every possible instant must not be rejected."""
    history = [
        op(h.PUT, 0, 1, value="a"),
        op(h.PUT_IF_MATCH, 2, 3, h.REFUSED, value="b", expected="a"),
    ]
    assert check_key(history) is history[1]


def test_reads_that_go_back_in_time_are_caught() -> None:
    """Once a read has seen the new value, no later read may see the old one."""
    history = [
        op(h.PUT, 0, 1, value="a"),
        op(h.PUT, 2, outcome=h.UNKNOWN, value="b"),
        op(h.GET, 3, 4, value="b"),
        op(h.GET, 5, 6, value="a"),
    ]
    assert check_key(history) is history[3]


def test_unknown_outcome_may_take_effect_late_or_never() -> None:
    """An unanswered write may appear after other operations, or not at all."""
    late = [
        op(h.PUT, 0, 1, value="a"),
        op(h.PUT, 2, outcome=h.UNKNOWN, value="b"),
        op(h.GET, 3, 4, value="a"),
        op(h.GET, 5, 6, value="b"),
    ]
    never = [*late[:3], op(h.GET, 5, 6, value="a")]
    assert check_key(late) is None
    assert check_key(never) is None


VALUES = ("a", "b", "c")
operations = st.builds(
    lambda kind, start, length, outcome, value, expected: op(
        kind,
        start,
        start + length if outcome != h.UNKNOWN else float("inf"),
        outcome,
        value=value if kind not in {h.DELETE, h.DELETE_IF_MATCH} else None,
        expected=expected,
    ),
    st.sampled_from((h.GET, h.PUT, h.PUT_IF_MATCH, h.PUT_IF_ABSENT, h.DELETE, h.DELETE_IF_MATCH)),
    st.integers(0, 6),
    st.integers(1, 4),
    st.sampled_from((h.OK, h.REFUSED, h.UNKNOWN)),
    st.sampled_from(VALUES),
    st.sampled_from(VALUES),
)


def is_linearizable_by_brute_force(history: list[Operation]) -> bool:
    """Try every order of every subset that includes all completed operations."""
    completed = [o for o in history if o.outcome != h.UNKNOWN]
    unanswered = [o for o in history if o.outcome == h.UNKNOWN and o.kind != h.GET]
    for size in range(len(unanswered) + 1):
        for chosen in itertools.combinations(unanswered, size):
            for order in itertools.permutations([*completed, *chosen]):
                if _respects_real_time(order) and _is_valid_sequence(order):
                    return True
    return False


def _respects_real_time(order: tuple[Operation, ...]) -> bool:
    return all(
        not later.returned_at < earlier.called_at
        for index, earlier in enumerate(order)
        for later in order[index + 1 :]
    )


def _is_valid_sequence(order: tuple[Operation, ...]) -> bool:
    value: str | None = None
    for operation in order:
        is_valid, value = apply(operation, value)
        if not is_valid:
            return False
    return True


@given(st.lists(operations, max_size=5))
def test_checker_agrees_with_brute_force(history: list[Operation]) -> None:
    """The histories are small and random, and use every kind of operation."""
    history = [o for o in history if not (o.outcome == h.REFUSED and o.kind in {h.GET, h.PUT})]
    assert (
        check_key(sorted(history, key=lambda o: o.called_at)) is None
    ) == is_linearizable_by_brute_force(history)


def test_an_unacknowledged_write_may_take_effect_much_later() -> None:
    """The searches with a time limit fail here, and the full search decides."""
    write = op(h.PUT, 0, outcome=h.UNKNOWN, value="a")
    history = [write, op(h.GET, 900, 901, value=None), op(h.GET, 902, 903, value="a")]
    assert check_key(history) is None
    assert check_key([*history, op(h.GET, 904, 905, value=None)]) is not None
