from __future__ import annotations

import json

import pytest

from bench.figure import Case, Ceilings, Figure, number_text, size_text
from bench.results.report import Report, show
from bench.results.verdict import (
    LISTING,
    MIN_RATE_RATIOS,
    SMALL_PUT,
    STREAM_IN,
    by_case,
    shares,
    verdicts,
)

CEILINGS = Ceilings(30_000, 900, 8000, 600, 1800, 50_000, 30_000)
OURS, PEER = "ringstack s3", "OpenStack Swift"


def figure(target, case, operations, *, cpu=1.0, errors=None):
    return Figure(target, case, operations, 2.0, 1.5, 9.0, cpu, 0.1, errors or {})


def test_verdicts_compare_rate_and_cpu_cost_ratios():
    """A rate ratio of 30 meets its minimum of 25; a cost ratio of 3 misses 15."""
    figures = by_case(
        [figure(OURS, SMALL_PUT, 3000, cpu=10.0), figure(PEER, SMALL_PUT, 100, cpu=1.0)]
    )
    rate, cost = verdicts(figures, [OURS], PEER)
    assert (rate.ratio, rate.floor, rate.met) == (30, 25, True)
    assert (cost.ratio, cost.floor, cost.met) == (pytest.approx(3), 15, False)


def test_case_not_measured_on_both_sides_has_no_verdict():
    """A peer that completed no operations counts as not measured."""
    alone = by_case([figure(OURS, SMALL_PUT, 10)])
    assert verdicts(alone, [OURS], PEER) == []
    idle = by_case([figure(OURS, LISTING, 10, cpu=0.0), figure(PEER, LISTING, 0)])
    assert verdicts(idle, [OURS], PEER) == []


def test_every_rate_floor_has_a_benchmark_case():
    """A floor without a case would silently never be checked."""
    from bench.object import CONNECTIONS, LIST_CONNECTIONS, SIZES

    for case, _ in MIN_RATE_RATIOS:
        if case.streamed:
            assert case.connections == 1
        elif case.operation == "LIST":
            assert case.connections in LIST_CONNECTIONS
        else:
            assert case.size in SIZES.values()
            assert case.connections in CONNECTIONS


def test_disk_share_accounts_for_three_replicas():
    """A 100 MB/s stream uses a third of a 900 MB/s disk and a sixth of 600 MB/s MD5."""
    seconds = STREAM_IN.size / 1e6 / 100
    measured = Figure(OURS, STREAM_IN, 1, seconds, 1.0, 1.0, 1.0, 0.1, {})
    disk, md5 = shares(by_case([measured]), [OURS], CEILINGS)
    assert disk.ratio == pytest.approx(1 / 3)
    assert md5.ratio == pytest.approx(1 / 6)


def report(errors=None):
    figures = [
        figure(OURS, SMALL_PUT, 3000, cpu=2.0, errors=errors),
        figure(PEER, SMALL_PUT, 100, cpu=1.0),
    ]
    return Report(figures, CEILINGS, {OURS: 2**28, PEER: 2**29}, {"rounds": 2}, PEER)


def test_report_serializes_to_json_with_verdicts(capsys):
    document = json.loads(json.dumps(report().to_json()))
    assert document["verdicts"][0]["met"] is True
    assert document["figures"][0]["operations_per_second"] == 1500
    assert document["errors"] == {}


def test_tables_show_ratios_first_and_include_errors(capsys):
    """The output is plain text because it is not a terminal."""
    show(report({"GET returned wrong bytes": 2}))
    text = capsys.readouterr().out
    assert text.startswith("Compared with OpenStack Swift")
    assert "30.0 x" in text
    assert "ERRORS 2 of ringstack s3: PUT 4 KiB: GET returned wrong bytes" in text
    assert "memory of ringstack s3: 256 MiB" in text


def test_titles_and_numbers_are_formatted_compactly():
    assert Case("LIST", 10_000, 1).title == "LIST 10,000 names"
    assert Case("PUT", 1 << 20, 1).title == "PUT 1 MiB"
    assert size_text(5) == "5 B"
    assert [number_text(value) for value in (0.1234, 12.34, 123.4, 12345.6)] == [
        "0.12",
        "12.3",
        "123",
        "12,346",
    ]
