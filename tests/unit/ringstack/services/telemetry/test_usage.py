"""Tests for exact usage intervals and their costs."""

from __future__ import annotations

from fractions import Fraction
from typing import Any
from urllib.parse import quote

import pytest

from core.errors import Refused
from core.json_types import JsonObject
from ringstack.services.telemetry.accounting.prices import FILE, charges, parse_prices
from tests.support.services.compute_harness import PROJECTS
from tests.support.services.telemetry_harness import TelemetryHarness

HOUR_US = 3_600_000_000
LEAP_S = 1000  # Smaller clock steps are corrected gradually.
PRICES = """\
currency: EUR
prices:
  - from: 2026-01-01
    server: {f1: 0.1, "*": 0.3}
    volume: 0.01
  - from: 2026-02-01
    server: 0.2
"""
FIRST_PRICE_US = parse_prices(PRICES).lists[0].start_us
SECOND_PRICE_US = parse_prices(PRICES).lists[1].start_us


def usage_row(product: str, start_us: int, end_us: int | None, kind: str = "server") -> JsonObject:
    """Build a usage row."""
    return {"kind": kind, "product": product, "quantity": 1, "start_us": start_us, "end_us": end_us}


def cost(row: JsonObject, start_us: int, end_us: int) -> Fraction:
    """Return the cost of a usage row between two timestamps."""
    row_charges = charges(row, start_us, end_us, parse_prices(PRICES))
    return sum((charge.cost for charge in row_charges), Fraction(0))


def test_cost_is_exact_to_the_microsecond() -> None:
    assert cost(
        usage_row("f1", FIRST_PRICE_US, FIRST_PRICE_US + 1), 0, SECOND_PRICE_US
    ) == Fraction(1, 10 * HOUR_US)


def test_price_applies_from_its_start_date() -> None:
    row = usage_row("f1", SECOND_PRICE_US - HOUR_US, None)
    assert cost(row, FIRST_PRICE_US, SECOND_PRICE_US + HOUR_US) == Fraction("0.1") + Fraction("0.2")


def test_no_charges_outside_the_usage_interval() -> None:
    row = usage_row("f1", FIRST_PRICE_US, FIRST_PRICE_US + HOUR_US)
    assert charges(row, FIRST_PRICE_US + HOUR_US, SECOND_PRICE_US, parse_prices(PRICES)) == []
    assert charges(row, 0, FIRST_PRICE_US, parse_prices(PRICES)) == []


def test_unpriced_usage_is_reported_at_zero_cost() -> None:
    (charge,) = charges(
        usage_row("", FIRST_PRICE_US, None, "image"),
        FIRST_PRICE_US,
        FIRST_PRICE_US + 1,
        parse_prices(PRICES),
    )
    assert charge.price is None
    assert charge.cost == 0


@pytest.mark.parametrize("price", ["-1", "1e9", "1/2", "nan", "yes", "[1]", "0x10", "1_000"])
def test_invalid_price_is_rejected_with_line_number(price: str) -> None:
    with pytest.raises(Refused) as refused:
        parse_prices(PRICES.replace("0.01", price))
    assert refused.value.message.startswith("line 5: prices.0.volume: expected a price")


def advance_clock(harness: TelemetryHarness, leaps: int = 1) -> None:
    """Advance the clock by `leaps` times `LEAP_S` and let every host report."""
    harness.env.advance(leaps * LEAP_S)
    for name in harness.agents:
        harness.report(name)


def get_usage(
    harness: TelemetryHarness, start_us: int, user: str = "demo", more: str = ""
) -> list[dict[str, Any]]:
    """Return the usage records that a user can read, sorted by start time."""
    reply = harness.metric("GET", f"/v1/usage?start={start_us / 1e6:.6f}{more}", who=user)
    assert reply.status == 200, reply
    records: list[dict[str, Any]] = reply.body["usage"]
    return sorted(records, key=lambda record: record["start"])


def test_resize_switches_flavor_without_gap_or_overlap(harness: TelemetryHarness) -> None:
    since_us = harness.meterd.now_us()
    server = harness.boot(name="grown")["id"]
    advance_clock(harness)
    harness.call("POST", f"/servers/{server}/action", {"resize": {"flavorRef": "2"}})
    harness.run_until_idle()
    harness.call("POST", f"/servers/{server}/action", {"confirmResize": None})
    harness.run_until_idle()
    advance_clock(harness)
    harness.call("DELETE", f"/servers/{server}")
    harness.run_until_idle()
    advance_clock(harness)
    small, large = (record for record in get_usage(harness, since_us) if record["name"] == "grown")
    assert (small["product"], large["product"]) == ("f1", "f2")
    assert small["end"] == large["start"]
    assert float(small["seconds"]) == pytest.approx(LEAP_S, abs=10)
    assert float(large["seconds"]) == pytest.approx(LEAP_S, abs=10)


def test_extended_volume_has_one_record_per_size(harness: TelemetryHarness) -> None:
    since_us, prefix = harness.meterd.now_us(), f"/volume/v3/{PROJECTS['demo']}"
    body = {"volume": {"size": 1, "name": "data"}}
    name = harness.call("POST", "/volumes", body, prefix=prefix).body["volume"]["id"]
    harness.run_until_idle()
    advance_clock(harness)
    path = f"/volumes/{name}/action"
    harness.call("POST", path, {"os-extend": {"new_size": 3}}, prefix=prefix)
    harness.run_until_idle()
    advance_clock(harness)
    harness.call("DELETE", f"/volumes/{name}", prefix=prefix)
    harness.run_until_idle()
    advance_clock(harness)
    records = [record for record in get_usage(harness, since_us) if record["id"] == name]
    assert [(record["quantity"], float(record["seconds"]) // LEAP_S) for record in records] == [
        (1, 1),
        (3, 1),
    ]


def test_usage_ends_for_resources_deleted_with_their_group(harness: TelemetryHarness) -> None:
    def call_and_advance(method: str, path: str, body: object = None) -> Any:
        reply = harness.call(method, path, body, prefix="/volume/v3", version="volume latest")
        assert reply.status in {200, 202}, reply
        harness.run_until_idle()
        advance_clock(harness)
        return reply.body

    since_us, kind = (
        harness.meterd.now_us(),
        call_and_advance("GET", "/types/default")["volume_type"]["id"],
    )
    group_body = {"group_type": "default_cgsnapshot_type", "volume_types": [kind]}
    group = call_and_advance("POST", "/groups", {"group": group_body})["group"]["id"]
    member = {"size": 1, "group_id": group, "volume_type": kind}
    volume = call_and_advance("POST", "/volumes", {"volume": member})["volume"]["id"]
    group_snapshot = call_and_advance(
        "POST", "/group_snapshots", {"group_snapshot": {"group_id": group}}
    )
    (snapshot_id,) = harness.volumes.snapshots
    call_and_advance("DELETE", f"/group_snapshots/{group_snapshot['group_snapshot']['id']}")
    call_and_advance("POST", f"/groups/{group}/action", {"delete": {"delete-volumes": True}})
    leaps_by_id = {
        record["id"]: float(record["seconds"]) // LEAP_S for record in get_usage(harness, since_us)
    }
    assert (leaps_by_id[snapshot_id], leaps_by_id[volume]) == (1, 3)


def test_image_usage_starts_at_upload(harness: TelemetryHarness) -> None:
    since_us, formats = harness.meterd.now_us(), {"disk_format": "raw", "container_format": "bare"}
    image_id = harness.call(
        "POST", "/images", {"name": "late", **formats}, prefix="/image/v2"
    ).body["id"]
    advance_clock(harness)
    content: dict[str, Any] = {"raw": bytes(512), "content_type": "application/octet-stream"}
    put = harness.call("PUT", f"/images/{image_id}/file", prefix="/image/v2", **content)
    assert put.status == 204, put
    harness.run_until_idle()
    advance_clock(harness)
    (image_record,) = (
        record for record in get_usage(harness, since_us) if record["id"] == image_id
    )
    assert float(image_record["seconds"]) == pytest.approx(LEAP_S, abs=10)


def test_clock_set_back_does_not_count_time_twice(harness: TelemetryHarness) -> None:
    since_us, prefix = harness.meterd.now_us(), f"/volume/v3/{PROJECTS['demo']}"
    name = harness.call("POST", "/volumes", {"volume": {"size": 1}}, prefix=prefix).body["volume"][
        "id"
    ]
    harness.run_until_idle()
    for ahead, size in ((50, 2), (-50, 3)):
        advance_clock(harness, ahead)
        body = {"os-extend": {"new_size": size}}
        assert harness.call("POST", f"/volumes/{name}/action", body, prefix=prefix).status == 202
        harness.run_until_idle()
    advance_clock(harness, 100)
    records = [record for record in get_usage(harness, since_us) if record["id"] == name]
    assert sum(float(record["seconds"]) for record in records) == pytest.approx(
        100 * LEAP_S, abs=10
    )


def test_remanaged_snapshot_is_accounted_for(harness: TelemetryHarness) -> None:
    demo_prefix, admin_prefix = (f"/volume/v3/{PROJECTS[user]}" for user in ("demo", "admin"))
    volume = harness.call("POST", "/volumes", {"volume": {"size": 1}}, prefix=demo_prefix).body[
        "volume"
    ]["id"]
    harness.run_until_idle()
    body = {"snapshot": {"volume_id": volume}}
    name = harness.call("POST", "/snapshots", body, prefix=demo_prefix).body["snapshot"]["id"]
    harness.run_until_idle()
    path = f"/snapshots/{name}/action"
    assert (
        harness.call("POST", path, {"os-unmanage": {}}, prefix=admin_prefix, who="admin").status
        == 202
    )
    harness.run(harness.record.check())
    body["snapshot"]["ref"] = {"source-name": name}
    reply = harness.call("POST", "/os-snapshot-manage", body, prefix=admin_prefix, who="admin")
    assert reply.status == 202, reply
    assert harness.run(harness.record.check()) == 0


def test_usage_includes_price_and_cost(harness: TelemetryHarness) -> None:
    file = harness.directory / "policy" / FILE
    file.parent.mkdir(exist_ok=True)
    file.write_text("currency: EUR\nprices: [{from: 1971-01-01, server: 36}]")
    try:
        since_us, server = harness.meterd.now_us(), harness.boot(name="web")["id"]
        advance_clock(harness)
        (server_record,) = (
            record for record in get_usage(harness, since_us) if record["id"] == server
        )
        assert server_record["price"] == "36"
        assert Fraction(server_record["cost"]) == Fraction(server_record["seconds"]) / 100
    finally:
        file.unlink()


def test_projects_read_own_usage_and_admins_read_all(harness: TelemetryHarness) -> None:
    since_us, server = harness.meterd.now_us(), harness.boot(name="web")["id"]
    advance_clock(harness)
    assert server in {record["id"] for record in get_usage(harness, since_us, "admin")}
    assert server not in {record["id"] for record in get_usage(harness, since_us, "other")}
    path = f"/v1/usage?start=0&project_id={PROJECTS['demo']}"
    assert harness.metric("GET", path, who="other").status == 403
    assert harness.metric("GET", "/v1/usage?start=0&project_id=", who="other").status == 403


@pytest.mark.parametrize("query", ["", "start=x", f"start=0&end={quote('é')}"])
def test_invalid_time_is_rejected(harness: TelemetryHarness, query: str) -> None:
    assert harness.metric("GET", f"/v1/usage?{query}").status == 400


@pytest.mark.parametrize(("table", "wrong"), [("meter_usage", 1), ("meter_alarm", 0)])
def test_accounting_failure_does_not_block_server_creation(
    harness: TelemetryHarness, table: str, wrong: int
) -> None:
    harness.run(harness.record.check())
    harness._execute(f"ALTER TABLE {table} RENAME TO elsewhere")
    server = harness.boot(name="web")
    harness._execute(f"ALTER TABLE elsewhere RENAME TO {table}")
    assert server["status"] == "ACTIVE"
    assert harness.run(harness.record.check()) == wrong
    harness.call("DELETE", f"/servers/{server['id']}")
    harness.run_until_idle()


def test_check_finds_unrecorded_usage(harness: TelemetryHarness) -> None:
    harness.boot(name="web")
    harness.run(harness.record.check())
    assert harness.run(harness.record.check()) == 0
    accounting_hook = harness.database.accounting_hooks.pop()
    harness.boot(name="db")
    harness.database.accounting_hooks.append(accounting_hook)
    assert harness.run(harness.record.check()) == 1


def test_current_usage_counts_running_servers_of_permitted_projects(
    harness: TelemetryHarness,
) -> None:
    def current(user: str) -> dict[str, Any]:
        projects = harness.metric("GET", "/v1/usage/current", who=user).body["projects"]
        return {entry["project_id"]: entry for entry in projects}

    before = current("admin").get(PROJECTS["demo"], {})
    harness.boot(name="counted")
    after = current("admin")[PROJECTS["demo"]]
    assert after["servers"] == before.get("servers", 0) + 1
    for field in ("vcpus", "ram_mib", "server_disk_gib", "storage_bytes"):
        assert after[field] > before.get(field, 0), field
    assert PROJECTS["demo"] not in current("other")
    path = f"/v1/usage/current?project_id={PROJECTS['demo']}"
    assert harness.metric("GET", path, who="other").status == 403
