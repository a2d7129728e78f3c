"""Who had what, from when to when, and what it cost: exactly."""

from __future__ import annotations

from fractions import Fraction
from typing import Any
from urllib.parse import quote

import pytest

from core.errors import Refused
from core.sql.rows import Row
from meterd.accounting.prices import FILE, charges, prices_of
from tests.support.compute_harness import PROJECTS
from tests.support.telemetry_harness import MeterSite

HOUR_US = 3_600_000_000
LEAP_S = 1000  # smaller steps of a clock are made up slowly
PRICES = """\
currency: EUR
prices:
  - from: 2026-01-01
    server: {f1: 0.1, "*": 0.3}
    volume: 0.01
  - from: 2026-02-01
    server: 0.2
"""
FIRST = prices_of(PRICES).lists[0].start_us
SECOND = prices_of(PRICES).lists[1].start_us


def had(product: str, start_us: int, end_us: int | None, kind: str = "server") -> Row:
    """A row of usage."""
    return {"kind": kind, "product": product, "quantity": 1, "start_us": start_us, "end_us": end_us}


def cost(row: Row, start_us: int, end_us: int) -> Fraction:
    """What it costs between two instants."""
    found = charges(row, start_us, end_us, prices_of(PRICES))
    return sum((one.cost for one in found), Fraction(0))


def test_a_microsecond_has_its_price() -> None:
    assert cost(had("f1", FIRST, FIRST + 1), 0, SECOND) == Fraction(1, 10 * HOUR_US)


def test_a_price_holds_from_its_date_on() -> None:
    row = had("f1", SECOND - HOUR_US, None)
    assert cost(row, FIRST, SECOND + HOUR_US) == Fraction("0.1") + Fraction("0.2")


def test_nothing_costs_anything_before_or_after() -> None:
    row = had("f1", FIRST, FIRST + HOUR_US)
    assert charges(row, FIRST + HOUR_US, SECOND, prices_of(PRICES)) == []
    assert charges(row, 0, FIRST, prices_of(PRICES)) == []


def test_what_has_no_price_is_told_and_costs_nothing() -> None:
    (one,) = charges(had("", FIRST, None, "image"), FIRST, FIRST + 1, prices_of(PRICES))
    assert one.price is None
    assert one.cost == 0


@pytest.mark.parametrize("price", ["-1", "1e9", "1/2", "nan", "yes", "[1]", "0x10", "1_000"])
def test_what_is_no_price_is_refused_with_its_line(price: str) -> None:
    with pytest.raises(Refused) as refused:
        prices_of(PRICES.replace("0.01", price))
    assert refused.value.message.startswith("line 5: prices.0.volume: expected a price")


def leap(site: MeterSite, leaps: int = 1) -> None:
    """Some time later, in which hosts have gone on reporting."""
    site.env.advance(leaps * LEAP_S)
    for name in site.agents:
        site.report(name)


def usage(
    site: MeterSite, start_us: int, who: str = "demo", more: str = ""
) -> list[dict[str, Any]]:
    """What somebody reads, in the order of time."""
    reply = site.metric("GET", f"/v1/usage?start={start_us / 1e6:.6f}{more}", who=who)
    assert reply.status == 200, reply
    found: list[dict[str, Any]] = reply.body["usage"]
    return sorted(found, key=lambda one: one["start"])


def test_a_resize_ends_one_flavor_and_begins_the_other_at_once(site: MeterSite) -> None:
    begun_us = site.meterd.now_us()
    server = site.boot(name="grown")["id"]
    leap(site)
    site.call("POST", f"/servers/{server}/action", {"resize": {"flavorRef": "2"}})
    site.settle()
    site.call("POST", f"/servers/{server}/action", {"confirmResize": None})
    site.settle()
    leap(site)
    site.call("DELETE", f"/servers/{server}")
    site.settle()
    leap(site)
    small, large = (one for one in usage(site, begun_us) if one["name"] == "grown")
    assert (small["product"], large["product"]) == ("f1", "f2")
    assert small["end"] == large["start"]
    assert float(small["seconds"]) == pytest.approx(LEAP_S, abs=10)
    assert float(large["seconds"]) == pytest.approx(LEAP_S, abs=10)


def test_a_volume_that_grows_is_told_by_its_sizes(site: MeterSite) -> None:
    begun_us, prefix = site.meterd.now_us(), f"/volume/v3/{PROJECTS['demo']}"
    body = {"volume": {"size": 1, "name": "data"}}
    name = site.call("POST", "/volumes", body, prefix=prefix).body["volume"]["id"]
    site.settle()
    leap(site)
    path = f"/volumes/{name}/action"
    site.call("POST", path, {"os-extend": {"new_size": 3}}, prefix=prefix)
    site.settle()
    leap(site)
    site.call("DELETE", f"/volumes/{name}", prefix=prefix)
    site.settle()
    leap(site)
    held = [one for one in usage(site, begun_us) if one["id"] == name]
    assert [(one["quantity"], float(one["seconds"]) // LEAP_S) for one in held] == [(1, 1), (3, 1)]


def test_what_goes_with_its_group_is_paid_for_no_longer(site: MeterSite) -> None:
    def ask(method: str, path: str, body: object = None) -> Any:
        reply = site.call(method, path, body, prefix="/volume/v3", version="volume latest")
        assert reply.status in {200, 202}, reply
        site.settle()
        leap(site)
        return reply.body

    begun_us, kind = site.meterd.now_us(), ask("GET", "/types/default")["volume_type"]["id"]
    given = {"group_type": "default_cgsnapshot_type", "volume_types": [kind]}
    group = ask("POST", "/groups", {"group": given})["group"]["id"]
    member = {"size": 1, "group_id": group, "volume_type": kind}
    volume = ask("POST", "/volumes", {"volume": member})["volume"]["id"]
    cut = ask("POST", "/group_snapshots", {"group_snapshot": {"group_id": group}})
    (pin,) = site.volumes.snapshots
    ask("DELETE", f"/group_snapshots/{cut['group_snapshot']['id']}")
    ask("POST", f"/groups/{group}/action", {"delete": {"delete-volumes": True}})
    held = {one["id"]: float(one["seconds"]) // LEAP_S for one in usage(site, begun_us)}
    assert (held[pin], held[volume]) == (1, 3)


def test_an_image_is_held_from_when_it_has_its_content(site: MeterSite) -> None:
    begun_us, form = site.meterd.now_us(), {"disk_format": "raw", "container_format": "bare"}
    made = site.call("POST", "/images", {"name": "late", **form}, prefix="/image/v2").body["id"]
    leap(site)
    content: dict[str, Any] = {"raw": bytes(512), "content_type": "application/octet-stream"}
    put = site.call("PUT", f"/images/{made}/file", prefix="/image/v2", **content)
    assert put.status == 204, put
    site.settle()
    leap(site)
    (one,) = (one for one in usage(site, begun_us) if one["id"] == made)
    assert float(one["seconds"]) == pytest.approx(LEAP_S, abs=10)


def test_a_clock_that_was_ahead_counts_no_time_twice(site: MeterSite) -> None:
    begun_us, prefix = site.meterd.now_us(), f"/volume/v3/{PROJECTS['demo']}"
    name = site.call("POST", "/volumes", {"volume": {"size": 1}}, prefix=prefix).body["volume"][
        "id"
    ]
    site.settle()
    for ahead, size in ((50, 2), (-50, 3)):
        leap(site, ahead)
        body = {"os-extend": {"new_size": size}}
        assert site.call("POST", f"/volumes/{name}/action", body, prefix=prefix).status == 202
        site.settle()
    leap(site, 100)
    held = [one for one in usage(site, begun_us) if one["id"] == name]
    assert sum(float(one["seconds"]) for one in held) == pytest.approx(100 * LEAP_S, abs=10)


def test_a_snapshot_that_is_taken_back_is_accounted_for(site: MeterSite) -> None:
    own, all_ = (f"/volume/v3/{PROJECTS[who]}" for who in ("demo", "admin"))
    volume = site.call("POST", "/volumes", {"volume": {"size": 1}}, prefix=own).body["volume"]["id"]
    site.settle()
    body = {"snapshot": {"volume_id": volume}}
    name = site.call("POST", "/snapshots", body, prefix=own).body["snapshot"]["id"]
    site.settle()
    path = f"/snapshots/{name}/action"
    assert site.call("POST", path, {"os-unmanage": {}}, prefix=all_, who="admin").status == 202
    site.run(site.record.check())
    body["snapshot"]["ref"] = {"source-name": name}
    made = site.call("POST", "/os-snapshot-manage", body, prefix=all_, who="admin")
    assert made.status == 202, made
    assert site.run(site.record.check()) == 0


def test_prices_are_told_with_what_was_used(site: MeterSite) -> None:
    file = site.directory / "policy" / FILE
    file.parent.mkdir(exist_ok=True)
    file.write_text("currency: EUR\nprices: [{from: 1971-01-01, server: 36}]")
    try:
        begun_us, server = site.meterd.now_us(), site.boot(name="web")["id"]
        leap(site)
        (one,) = (one for one in usage(site, begun_us) if one["id"] == server)
        assert one["price"] == "36"
        assert Fraction(one["cost"]) == Fraction(one["seconds"]) / 100
    finally:
        file.unlink()


def test_projects_read_their_own_usage_and_administrators_all(site: MeterSite) -> None:
    begun_us, server = site.meterd.now_us(), site.boot(name="web")["id"]
    leap(site)
    assert server in {one["id"] for one in usage(site, begun_us, "admin")}
    assert server not in {one["id"] for one in usage(site, begun_us, "other")}
    path = f"/v1/usage?start=0&project_id={PROJECTS['demo']}"
    assert site.metric("GET", path, who="other").status == 403
    assert site.metric("GET", "/v1/usage?start=0&project_id=", who="other").status == 403


@pytest.mark.parametrize("query", ["", "start=x", f"start=0&end={quote('é')}"])
def test_a_time_that_is_none_is_refused(site: MeterSite, query: str) -> None:
    assert site.metric("GET", f"/v1/usage?{query}").status == 400


@pytest.mark.parametrize(("table", "wrong"), [("meter_usage", 1), ("meter_alarm", 0)])
def test_what_cannot_be_accounted_for_keeps_nobody_from_his_work(
    site: MeterSite, table: str, wrong: int
) -> None:
    site.run(site.record.check())
    site._execute(f"ALTER TABLE {table} RENAME TO elsewhere")
    server = site.boot(name="web")
    site._execute(f"ALTER TABLE elsewhere RENAME TO {table}")
    assert server["status"] == "ACTIVE"
    assert site.run(site.record.check()) == wrong
    site.call("DELETE", f"/servers/{server['id']}")
    site.settle()


def test_what_nobody_has_told_is_found(site: MeterSite) -> None:
    site.boot(name="web")
    site.run(site.record.check())
    assert site.run(site.record.check()) == 0
    look = site.database.accounts.pop()
    site.boot(name="db")
    site.database.accounts.append(look)
    assert site.run(site.record.check()) == 1
