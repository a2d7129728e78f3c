"""Alarms on events: what happens to the servers, volumes and other things of a project."""

from __future__ import annotations

import contextlib
from typing import Any

import pytest

from core import rows
from core.database import Changes, Connection, happened
from meterd.accounting import holdings
from meterd.alarms import events
from meterd.alarms.evaluator import Evaluator
from meterd.alarms.event import fits
from meterd.alarms.event_types import KINDS
from tests.alarm_definitions import on_event
from tests.meter_site import MeterSite

EVENT = {
    "message_id": "one",
    "event_type": "compute.instance.update",
    "traits": [["state", 1, "error"], ["vcpus", 2, 4]],
}


def condition(field: str, value: str, op: str = "eq", kind: str = "") -> dict[str, Any]:
    """One part of a query."""
    return {"field": field, "op": op, "value": value, "type": kind}


@pytest.mark.parametrize(
    ("kind", "query", "expected"),
    [
        ("*", [], True),
        ("compute.instance.*", [], True),
        ("compute.instance.create", [], False),
        ("*", [condition("traits.state", "error")], True),
        ("*", [condition("traits.state", "error", "ne")], False),
        ("*", [condition("traits.colour", "red", "ne")], False),
        ("*", [condition("traits.vcpus", "3", "gt", "integer")], True),
        ("*", [condition("traits.vcpus", "10", "gt", "integer")], False),
        ("*", [condition("traits.state", "10", "gt", "float")], False),
        ("*", [condition("message_id", "one"), condition("traits.state", "active")], False),
    ],
)
def test_all_conditions_must_hold(kind: str, query: list[Any], *, expected: bool) -> None:
    assert fits({"event_type": kind, "query": query}, EVENT) is expected


def test_a_server_that_changes_its_state_raises_an_alarm(site: MeterSite) -> None:
    """Of its own project, and only what was asked for."""
    server = site.boot()
    query = [condition("traits.instance_id", server["id"]), condition("traits.state", "stopped")]
    rule = {"event_type": "compute.instance.up*", "query": query}
    mine = site.make_alarm(on_event(event_rule=rule))
    others = site.make_alarm(on_event(event_rule=rule), who="other")
    site.call("POST", f"/servers/{server['id']}/action", {"os-stop": None})
    site.settle()
    site.run(site.notices.run_until_idle())
    shown = site.seen_alarm(mine)
    assert shown["state"] == "alarm"
    assert "event_type=compute.instance.update> hits the query" in shown["state_reason"]
    assert site.seen_alarm(others)["state"] == "insufficient data"


def test_alarms_hear_of_a_server_behind_its_own_transaction(site: MeterSite) -> None:
    """However many they are, they keep nobody waiting; and each hears of it once."""
    several = [
        site.make_alarm(on_event(name=str(number), repeat_actions=True)) for number in range(45)
    ]
    counted: list[int] = []

    async def count(db: Connection, changes: Changes) -> None:
        if "server" in changes:
            counted.append(await rows.count(db, events.TABLE, events.TABLE.c.state == "alarm"))

    site.database.accounts.append(count)
    try:
        site.boot()
    finally:
        site.database.accounts.remove(count)
    assert set(counted) == {0}
    site.run(site.notices.run_until_idle())
    assert {site.seen_alarm(one)["state"] for one in several} == {"alarm"}


def test_alarms_that_cannot_hear_keep_no_server_from_its_work(
    site: MeterSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*given: object) -> None:
        raise ValueError(given)

    monkeypatch.setattr(events, "tell", fail)
    assert site.boot()["status"] == "ACTIVE"


def heard(site: MeterSite, made: dict[str, Any]) -> bool:
    """Whether an alarm has been raised since this was asked last."""
    site.settle()
    site.run(site.notices.run_until_idle())
    is_raised: bool = site.seen_alarm(made)["state"] == "alarm"
    site.alarming("PUT", f"/v2/alarms/{made['alarm_id']}/state", "ok")
    return is_raised


def waiting(site: MeterSite, *types: str) -> dict[str, dict[str, Any]]:
    """An alarm for each type."""
    return {one: site.make_alarm(on_event(event_rule={"event_type": one})) for one in types}


def raised(site: MeterSite, several: dict[str, dict[str, Any]]) -> list[str]:
    """Types that have been heard of since this was asked last."""
    return [name for name, made in several.items() if heard(site, made)]


def test_each_action_on_a_server_has_its_event(site: MeterSite) -> None:
    actions = {"os-stop": "power_off", "os-start": "power_on", "pause": "pause"}
    names = ("create", *actions.values(), "delete")
    several = waiting(site, *(f"compute.instance.{name}.end" for name in names))
    path = f"/servers/{site.boot()['id']}"
    assert raised(site, several) == ["compute.instance.create.end"]
    for action, name in actions.items():
        site.call("POST", f"{path}/action", {action: None})
        assert raised(site, several) == [f"compute.instance.{name}.end"]
    site.call("DELETE", path)
    assert raised(site, several) == ["compute.instance.delete.end"]


def test_volumes_and_snapshots_have_events_also_when_they_are_gone(site: MeterSite) -> None:
    several = waiting(site, "volume.create.end", "volume.resize.*", "snapshot.c*", "*.delete.end")
    query = [condition("traits.size", "2", kind="integer"), condition("traits.display_name", "v")]
    gone = site.make_alarm(on_event(event_rule={"event_type": "volume.delete.*", "query": query}))

    def ask(method: str, path: str, body: Any = None) -> Any:
        reply = site.call(method, f"/v3{path}", body, prefix="/volume")
        assert reply.status < 300, reply
        return reply.body

    name = ask("POST", "/volumes", {"volume": {"size": 1, "name": "v"}})["volume"]["id"]
    assert raised(site, several) == ["volume.create.end"]
    ask("POST", f"/volumes/{name}/action", {"os-extend": {"new_size": 2}})
    assert raised(site, several) == ["volume.resize.*"]
    snapshot = ask("POST", "/snapshots", {"snapshot": {"volume_id": name}})["snapshot"]["id"]
    assert raised(site, several) == ["snapshot.c*"]
    ask("DELETE", f"/snapshots/{snapshot}")
    assert (raised(site, several), heard(site, gone)) == (["*.delete.end"], False)
    ask("DELETE", f"/volumes/{name}")
    assert heard(site, gone)


def test_every_trait_stands_in_the_row_of_its_thing() -> None:
    for name, kind in KINDS.items():
        columns = set(holdings.KINDS[name][0].c.keys())
        assert {place.partition(".")[0] for place in kind.traits.values()} <= columns


def test_what_is_taken_back_has_not_happened(site: MeterSite) -> None:
    """Although the transaction around it is committed."""
    (made,) = waiting(site, "floatingip.*").values()
    row = {"id": "one", "project_id": made["project_id"]}

    async def work(*, fails: bool) -> None:
        async with site.database.together():
            with contextlib.suppress(ValueError):
                async with site.database.write() as db:
                    happened(db, "floating_ip", "delete", row)
                    if fails:
                        raise ValueError

    for fails in (True, False):
        site.run(work(fails=fails))
        assert heard(site, made) is not fails


def test_events_that_this_cloud_has_not_are_refused_by_name(site: MeterSite) -> None:
    given = on_event(event_rule={"event_type": "share.create.*"})
    reply = site.alarming("POST", "/v2/alarms", given)
    told = reply.body["error_message"]["faultstring"]
    assert (reply.status, "share.create.*" in told, "volume.create.end" in told) == (
        400,
        True,
        True,
    )


@pytest.mark.parametrize(
    ("rule", "reason"),
    [
        ({"event_type": "dummy"}, "no events of the type dummy"),
        ({"event_type": "volume.*", "query": [condition("traits.vcpus", "1")]}, "no traits.vcpus"),
    ],
)
def test_an_alarm_that_waits_in_vain_says_so(
    site: MeterSite, rule: dict[str, Any], reason: str
) -> None:
    """Until it is mended, and again when it is spoilt."""
    made = site.make_alarm(on_event(event_rule=rule))
    path = f"/v2/alarms/{made['alarm_id']}"

    def after_a_look() -> str:
        site.env.advance(60)
        site.run(Evaluator(site.meterd).look())
        return str(site.alarming("GET", path).body["state_reason"])

    assert made["state_reason"] == "Not evaluated yet"
    assert after_a_look().endswith(reason)
    assert site.alarming("PUT", path, on_event()).body["state_reason"] == "Not evaluated yet"
    assert after_a_look() == "Not evaluated yet"
    site.alarming("PUT", path, on_event(event_rule=rule))
    assert after_a_look().endswith(reason)
    site.env.advance(60)
    assert site.run(Evaluator(site.meterd).look()) == 0
