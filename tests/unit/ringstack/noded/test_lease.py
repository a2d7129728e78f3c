"""The times at which the role of primary node moves, and the checks of a commit."""

from __future__ import annotations

import pytest

from core.errors import Conflict
from ringstack.noded.cluster_state.lease import EXPIRY_US, ExpiryWatch, Fence, Lease

LEASE = Lease("alpha", 4, 100_000_000)


def takeover_s(times_s: list[int], *, holder_responds: bool) -> int | None:
    watch = ExpiryWatch()
    allowed = (s for s in times_s if watch.may_take_over(LEASE, s, holder_responds=holder_responds))
    return next(allowed, None)


def test_holder_that_responds_gets_more_time_than_a_silent_one() -> None:
    assert takeover_s(list(range(30, 60)), holder_responds=False) == 33
    assert takeover_s(list(range(30, 60)), holder_responds=True) == 50


def test_time_without_observations_does_not_count() -> None:
    assert takeover_s([0, 1, 31, 32, 33, 34], holder_responds=False) == 34


def test_renewal_or_failure_restarts_the_grace() -> None:
    watch = ExpiryWatch()
    assert not watch.may_take_over(LEASE, 0, holder_responds=False)
    renewed = LEASE.renewed("alpha", 4, 1)
    assert not watch.may_take_over(renewed, 4, holder_responds=False)
    watch.reset()
    assert not watch.may_take_over(renewed, 8, holder_responds=False)


@pytest.mark.parametrize("sign", [1, -1])
def test_lease_expires_even_if_the_clock_steps_back(sign: int) -> None:
    assert not LEASE.is_expired(LEASE.renewed_us + sign * EXPIRY_US)
    assert LEASE.is_expired(LEASE.renewed_us + sign * (EXPIRY_US + 1))


def test_renewal_stops_a_takeover_but_not_the_conductor() -> None:
    renewed = LEASE.renewed("alpha", 4, 5)
    Fence("alpha", 4).check(renewed)
    with pytest.raises(Conflict):
        Fence(*LEASE).check(renewed)


def test_restarted_process_fences_its_predecessor() -> None:
    assert LEASE.renewed("beta", None, 5) == LEASE
    with pytest.raises(Conflict, match="term 5"):
        Fence("alpha", 4).check(LEASE.renewed("alpha", None, 5))
