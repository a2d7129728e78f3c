"""Ratios to the best peer, and their presentation in the HTML report and the summary chart."""

from __future__ import annotations

from lxml import etree

from bench.figure import GET_ZIPF, HEAD, KIB, Case, Ceilings, Figure, StoreSetup
from bench.results import html_report
from bench.results.report import Report, run_settings

CASE = Case(GET_ZIPF, 4 * KIB, 16)


def report_of(rates_by_target, errors=None, case=CASE):
    figures = [
        Figure(target, case, int(sum(rates)), 3.0, 1.0, 2.0, 1.0, 0.1, errors or {}, rates)
        for target, rates in rates_by_target.items()
    ]
    return Report(
        figures,
        Ceilings(*[1.0] * 7),
        dict.fromkeys(rates_by_target, 2**28),
        run_settings(
            1.0, 3, file_system="ext4", nodes=3, delay_ms=0, objects=100_000, peer_objects=500
        ),
        setups={"MinIO": StoreSetup("1", "Four drives", "Data & metadata.")},
    )


def test_ratio_uses_the_peer_with_the_best_median():
    """One fast round does not make a peer the best."""
    report = report_of(
        {"ringstack s3": (290, 300, 900), "MinIO": (190, 200, 210), "Garage": (10, 20, 5000)}
    )
    (comparison,) = report.comparisons
    assert (comparison.best_peer.target, comparison.ratio_text) == ("MinIO", "1.50 x")
    assert report.to_json()["comparisons"][0]["ratio"] == 1.5


def test_ratio_is_marked_if_the_ranges_overlap():
    (comparison,) = report_of(
        {"ringstack s3": (200, 300, 310), "MinIO": (90, 100, 250)}
    ).comparisons
    assert comparison.ratio_text == "~3.00 x"


def test_report_shows_errors_when_no_request_succeeded():
    report = report_of({"ringstack s3": (0,), "MinIO": (0,)}, {"GET returned <wrong> bytes": 7})
    page = html_report.render(report)
    assert report.comparisons[0].ratio is None
    assert "7 failed: MinIO: GET Zipf 4 KiB: GET returned &lt;wrong&gt; bytes" in page
    assert "(errors)" in html_report.summary_chart(report)


def test_report_without_peers_is_self_contained():
    page = etree.HTML(html_report.render(report_of({"ringstack s3": (1, 2, 3)})))
    assert page.xpath("//svg")
    assert not page.xpath("//script | //@src | //@href")


def test_summary_chart_is_valid_xml_and_states_the_sync_behaviour():
    chart = html_report.summary_chart(report_of({"ringstack s3": (300,), "MinIO": (200,)}))
    text = " ".join(etree.fromstring(chart).itertext())
    assert "1.50 x" in text
    assert "Syncs: Data & metadata." in text


def test_summary_chart_states_the_nodes_and_the_bucket_size():
    chart = html_report.summary_chart(report_of({"ringstack s3": (300,)}))
    assert "three nodes" in chart
    assert "100,000 objects" in chart
    assert "only 500 objects" in chart


def test_summary_chart_shows_a_minor_case_only_if_it_is_lost():
    for rate, is_shown in ((100, True), (300, False)):
        report = report_of({"ringstack s3": (rate,), "MinIO": (200,)}, case=Case(HEAD, KIB, 1))
        assert ("HEAD 1 KiB" in html_report.summary_chart(report)) == is_shown
