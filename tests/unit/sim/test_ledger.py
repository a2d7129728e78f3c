"""Tests for the versions that a writer may read after unanswered writes."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from sim.ledger import ABSENT, SIZES, Entry, content, version_of


def test_acknowledged_write_is_the_only_possible_version() -> None:
    """This holds until the next write, and a deletion counts as a write."""
    entry = Entry()
    assert entry.possible() == {ABSENT}
    first = entry.next_version()
    entry.acknowledged(first, 1.0)
    assert entry.possible() == {first}
    entry.acknowledged(ABSENT, 2.0)
    assert entry.possible() == {ABSENT}


def test_unanswered_write_is_possible_until_its_deadline() -> None:
    """It may still be in flight even after a later write was acknowledged."""
    entry = Entry()
    first, second = entry.next_version(), entry.next_version()
    entry.unacknowledged(first, until=10.0)
    assert entry.possible() == {ABSENT, first}
    entry.acknowledged(second, now=5.0)
    assert entry.possible() == {first, second}
    entry.observe(second, now=20.0)
    assert entry.possible() == {second}


def test_observed_version_rules_out_older_ones() -> None:
    """Other unanswered writes remain possible."""
    entry = Entry()
    first, second = entry.next_version(), entry.next_version()
    entry.unacknowledged(first, until=10.0)
    entry.unacknowledged(second, until=30.0)
    entry.observe(first, now=15.0)
    assert entry.possible() == {first, second}


def test_unanswered_writes_expire_after_the_fault_ends() -> None:
    """While the fault lasts, an unanswered write has no deadline."""
    entry = Entry()
    version = entry.next_version()
    entry.unacknowledged(version, until=float("inf"))
    entry.observe(ABSENT, now=1e9)
    assert entry.possible() == {ABSENT, version}
    entry.fault_ended(2e9)
    entry.observe(ABSENT, now=2e9)
    assert entry.possible() == {ABSENT}


@given(st.integers(1, 50), st.integers(0, 10))
def test_content_identifies_its_version(version: int, number: int) -> None:
    """A body of another object, or one with any byte changed, is not recognised."""
    name = f"w1/{number}"
    body = content(name, version)
    assert version_of(name, body) == version
    assert version_of("w1/other", body) is None
    assert version_of(name, body + b"x") is None
    assert version_of(name, body[: len(name)]) is None
    changed = bytearray(body)
    changed[-1] ^= 1
    assert version_of(name, bytes(changed)) is None


def test_sizes_are_mixed() -> None:
    """The shares add up to 1, and the sizes fall on both sides of 8,000 bytes."""
    assert abs(sum(share for share, _, _ in SIZES) - 1) < 1e-9
    lengths = [len(content("x", version)) for version in range(200)]
    assert min(lengths) < 8000 < max(lengths)
