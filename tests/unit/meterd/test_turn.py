"""One process at a time does what is done again and again."""

from __future__ import annotations

from meterd.collection import periodic_lease
from tests.support.telemetry_harness import MeterSite


def test_a_turn_comes_once_in_an_interval(site: MeterSite) -> None:
    def take(every_s: int) -> bool:
        return bool(site.run(periodic_lease.take(site.meterd, "x", every_s)))

    assert [take(3600), take(3600)] == [True, False]
    assert take(1)  # it is done more often from now on
    site.env.advance(4000)
    assert take(3600)
