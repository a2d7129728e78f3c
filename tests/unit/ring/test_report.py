from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ring.build import build
from ring.report import count_undispersed, report_table
from ring.tree import build_tree
from tests.model import rings


def test_even_ring_reports_perfect_balance() -> None:
    """Four equal nodes with 64 partitions hold 48 replicas each."""
    report = report_table(build(rings.draft(rings.devices(1, 4, 1)), None).epoch, 3)
    assert (report.balance_percent, report.dispersion_percent) == (0, 0)
    assert [row.assigned for row in report.rows] == [48] * 4


def test_balance_is_reported_against_share_and_weight() -> None:
    """A device alone in its zone holds every partition, a third above its weight."""
    devices = [rings.device(n, zone=zone, node=n) for n, zone in enumerate((1, 2, 3, 3))]
    report = report_table(build(rings.draft(devices), None).epoch, 3)
    assert report.balance_percent == 0
    assert report.weight_balance_percent == pytest.approx(100 / 3)


def test_zero_overload_shows_as_dispersion() -> None:
    """With overload 0, weights take priority and some partitions lack three zones."""
    devices = [rings.device(n, zone=zone, node=n) for n, zone in enumerate((1, 2, 3, 3))]
    report = report_table(build(rings.draft(devices, overload=0.0), None).epoch, 3)
    assert report.weight_balance_percent == 0
    assert report.dispersion_percent == 50


def test_the_json_form_has_a_row_for_each_device() -> None:
    """`ringstack ring status --json` prints this document for each table."""
    document = report_table(build(rings.draft(rings.devices(1, 3, 1)), None).epoch, 3).to_json()
    assert document["width"] == 3
    assert document["devices"][2] == {
        "device": 2,
        "partitions": 64,
        "share": 64.0,
        "by_weight": 64.0,
        "off_percent": 0.0,
    }


@given(
    st.lists(
        st.tuples(st.integers(1, 2), st.integers(1, 2), st.integers(1, 2), st.sampled_from([0, 1])),
        min_size=4,
        max_size=8,
    ),
    st.data(),
)
def test_undispersed_count_matches_a_naive_checker(
    places: list[tuple[int, int, int, int]], data: st.DataObject
) -> None:
    """The generated rows include repeated devices and devices of weight zero."""
    devices = [
        rings.device(n, region=region, zone=zone, node=node, weight=weight)
        for n, (region, zone, node, weight) in enumerate(places)
    ]
    width = data.draw(st.integers(1, 4))
    row = data.draw(st.lists(st.integers(0, len(devices) - 1), min_size=width, max_size=width))
    if sum(device.weight > 0 for device in devices) < width:
        return
    undispersed = count_undispersed(
        row, width, build_tree(devices), [device.weight for device in devices]
    )
    assert undispersed == (not rings.is_maximally_dispersed(row, devices))
