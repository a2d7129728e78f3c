"""Alarms on events: what happens to the servers, volumes and other things of a project."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa

from computed.db.servers import JOBS
from core.sql import rows
from core.sql.database import Changes, Connection, happened
from meterd.accounting import billable_resources
from meterd.alarms import events, notifier
from meterd.alarms.evaluator import Evaluator
from meterd.alarms.event import matches
from meterd.alarms.event_types import KINDS
from tests.support.alarm_definitions import on_event
from tests.support.compute_dependencies import IMAGE
from tests.support.telemetry_harness import MeterSite
from tests.support.webhook import Webhook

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
        ("*", [condition("traits.vcpus", "10", "gt")], False),
        ("*", [condition("traits.vcpus", "10", "lt")], True),
        ("*", [condition("traits.vcpus", "4")], True),
        ("*", [condition("traits.vcpus", "many", "lt")], False),
        ("*", [condition("traits.vcpus", "many", "ne")], True),
        ("*", [condition("traits.vcpus", "10", "gt", "string")], True),
        ("*", [condition("traits.state", "10", "gt", "float")], False),
        ("*", [condition("message_id", "one"), condition("traits.state", "active")], False),
    ],
)
def test_all_conditions_must_hold(kind: str, query: list[Any], *, expected: bool) -> None:
    assert matches({"event_type": kind, "query": query}, EVENT) is expected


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
        columns = set(billable_resources.KINDS[name][0].c.keys())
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
        ({"event_type": "volume.create"}, "no events of the type volume.create"),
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


def test_an_alarm_on_a_pool_says_that_there_is_none(site: MeterSite) -> None:
    """As Aodh does where no Octavia is."""
    kind, rule = "loadbalancer_member_health", {"stack_id": "s", "autoscaling_group_id": "g"}
    given = {"name": "a", "type": kind, f"{kind}_rule": rule}
    assert site.alarming("POST", "/v2/alarms", given).status == 400
    made = site.make_alarm(given | {f"{kind}_rule": rule | {"pool_id": "p"}})
    site.look_at_alarms()
    seen = site.seen_alarm(made)
    assert seen["state"] == "insufficient data"
    assert seen["state_reason"].endswith("no load balancers, and so no pool p")


SERVER = "compute.instance."


class Listener:
    """A cloud of its own, with an alarm whose webhook is told every event of a project."""

    def __init__(self, site: MeterSite, webhook: Webhook) -> None:
        self.site, self.webhook = site, webhook
        self.alarm = site.make_alarm(on_event(repeat_actions=True, alarm_actions=[webhook.url]))

    def ask(self, method: str, path: str, body: Any = None, **options: Any) -> Any:
        """A request that is granted; `path` begins with its service."""
        prefix, _, rest = path[1:].partition("/")
        reply = self.site.call(method, f"/{rest}", body, prefix=f"/{prefix}", **options)
        assert reply.status < 300, reply
        return reply.body

    def events(self) -> list[tuple[str, dict[str, Any]]]:
        """Types and traits of those since this was asked last."""
        self.site.settle()
        self.site.run(self.site.notices.run_until_idle())
        found = [told["reason_data"]["event"] for _, told in self.webhook.told]
        self.webhook.told.clear()
        return [
            (one["event_type"], {name: value for name, _, value in one["traits"]}) for one in found
        ]

    def types(self, prefix: str = "") -> list[str]:
        """What follows a prefix in their types, but for the `update` that comes with most."""
        names = (name.removeprefix(prefix) for name, _ in self.events() if name.startswith(prefix))
        return sorted(name for name in names if name != "update")


@pytest.fixture
def listener(tmp_path: Path) -> Iterator[Listener]:
    with (
        contextlib.closing(MeterSite(tmp_path)) as site,
        contextlib.closing(Webhook(site.loop)) as webhook,
    ):
        yield Listener(site, webhook)


def test_all_that_is_done_with_a_server_is_told(listener: Listener) -> None:
    site = listener.site
    name = site.boot()["id"]
    assert listener.types(SERVER) == ["create.end"]
    steps: list[tuple[str, Any, str]] = [
        ("reboot", {"type": "HARD"}, "reboot"),
        *((one, None, one) for one in ("pause", "unpause", "suspend", "resume")),
        ("rescue", {}, "rescue"),
        ("unrescue", None, "unrescue"),
        ("resize", {"flavorRef": "2"}, "resize"),
        ("revertResize", None, "resize.revert"),
        ("migrate", None, "resize"),
        ("confirmResize", None, "resize.confirm"),
        ("rebuild", {"imageRef": IMAGE}, "rebuild"),
        ("createImage", {"name": "copy"}, "snapshot"),
        *((one, None, one) for one in ("shelve", "unshelve")),
        ("forceDelete", None, "delete"),
    ]
    for action, body, told in steps:
        assert site.act(name, action, body, who="demo:admin").status < 300, action
        assert listener.types(SERVER) == [f"{told}.end"], action


def test_a_volume_that_comes_to_a_server_and_leaves_it_is_told(listener: Listener) -> None:
    path = f"/compute/v2.1/servers/{listener.site.boot()['id']}/os-volume_attachments"
    name = listener.ask("POST", "/volume/v3/volumes", {"volume": {"size": 1}})["volume"]["id"]
    listener.events()
    listener.ask("POST", path, {"volumeAttachment": {"volumeId": name}})
    assert listener.types(SERVER) == ["volume.attach"]
    listener.ask("DELETE", f"{path}/{name}")
    assert listener.types(SERVER) == ["volume.detach"]


def test_a_server_that_finds_no_host_tells_its_state(listener: Listener) -> None:
    listener.site.env.advance(600)  # all hosts are silent
    listener.site.begin()
    states = {name: traits["state"] for name, traits in listener.events()}
    assert states == {f"{SERVER}update": "error", f"{SERVER}create.error": "error"}


@pytest.mark.parametrize(
    ("action", "body", "told"),
    [
        ("rebuild", {"imageRef": IMAGE}, "rebuild"),
        ("resize", {"flavorRef": "2"}, "resize"),
        ("migrate", None, "resize"),
        ("evacuate", {}, "rebuild"),
    ],
)
def test_what_fails_is_told_by_the_name_that_its_end_would_have(
    listener: Listener, action: str, body: Any, told: str
) -> None:
    site = listener.site
    server = site.boot()
    listener.events()
    if action == "evacuate":
        dead = server["OS-EXT-SRV-ATTR:host"]
        site.apis[dead].down = True
        site.env.advance(20)
        site.report(next(host for host in site.fakes if host != dead))
    path = f"/compute/v2.1/servers/{server['id']}/action"
    listener.ask("POST", path, {action: body}, who="demo:admin", version="2.90")
    too_late = {"attempts": 1, "deadline_us": 0}
    site.volumes.do(lambda db: rows.update_where(db, JOBS.table, too_late, sa.true()))
    assert listener.types(SERVER) == [f"{told}.error"]


def test_an_image_is_activated_once_wherever_its_bytes_come_from(listener: Listener) -> None:
    given = {"disk_format": "raw", "container_format": "bare"}
    path = f"/image/v2/images/{listener.ask('POST', '/image/v2/images', given)['id']}"
    assert listener.types("image.") == ["create"]
    listener.ask("PUT", f"{path}/file", raw=b"1", content_type="application/octet-stream")
    assert listener.types("image.") == ["activate"]
    for action in ("deactivate", "reactivate"):
        listener.ask("POST", f"{path}/actions/{action}")
    listener.ask("DELETE", path)
    assert listener.types("image.") == ["delete"]
    listener.site.act(listener.site.boot()["id"], "createImage", {"name": "copy"})
    assert listener.types("image.") == ["activate", "create"]
    name = listener.ask("POST", "/volume/v3/volumes", {"volume": {"size": 1}})["volume"]["id"]
    listener.events()
    upload = {"os-volume_upload_image": {"image_name": "copy", "disk_format": "raw"}}
    listener.ask("POST", f"/volume/v3/volumes/{name}/action", upload)
    assert listener.types("image.") == ["activate", "create"]


def test_volumes_and_snapshots_are_told_by_whatever_way_they_come_and_go(
    listener: Listener,
) -> None:
    def post(path: str, body: Any) -> Any:
        made = listener.ask("POST", f"/volume/v3{path}", body, who="demo:admin")
        return made and next(iter(made.values()))

    name = post("/volumes", {"volume": {"size": 1}})["id"]
    listener.events()
    backup = post("/backups", {"backup": {"volume_id": name}})["id"]
    listener.events()
    pin = post("/snapshots", {"snapshot": {"volume_id": name}})["id"]
    listener.events()
    post(f"/backups/{backup}/restore", {"restore": {}})
    assert listener.types() == ["volume.create.end"]
    post(f"/backups/{backup}/restore", {"restore": {"volume_id": name}})
    assert listener.types() == []
    post(f"/snapshots/{pin}/action", {"os-unmanage": {}})
    assert listener.types() == ["snapshot.delete.end"]
    given = {"volume_id": name, "ref": {"source-name": f"snapshot-{pin}"}}
    pin = post("/os-snapshot-manage", {"snapshot": given})["id"]
    assert listener.types() == ["snapshot.create.end"]
    listener.ask("DELETE", f"/volume/v3/snapshots/{pin}")
    listener.events()
    post(f"/volumes/{name}/action", {"os-unmanage": {}})
    assert listener.types() == ["volume.delete.end"]
    post("/os-volume-manage", {"volume": {"host": "node1", "ref": {"source-name": name}}})
    assert listener.types() == ["volume.create.end"]


def test_floating_addresses_are_told(listener: Listener) -> None:
    outside = {"network": {"name": "outside", "router:external": True}}
    network = listener.ask("POST", "/network/v2.0/networks", outside, who="admin")["network"]["id"]
    subnet = {"network_id": network, "ip_version": 4, "cidr": "203.0.113.0/24"}
    listener.ask("POST", "/network/v2.0/subnets", {"subnet": subnet}, who="admin")
    path = "/network/v2.0/floatingips"
    made = listener.ask("POST", path, {"floatingip": {"floating_network_id": network}})
    assert listener.types() == ["floatingip.create.end"]
    listener.ask("DELETE", f"{path}/{made['floatingip']['id']}")
    assert listener.types() == ["floatingip.delete.end"]


def losses(listener: Listener) -> list[str]:
    """The addresses that have missed something, as the alarm's history has them."""
    history = listener.ask("GET", f"/alarming/v2/alarms/{listener.alarm['alarm_id']}/history")
    failed = (one for one in history if one["type"] == "action failed")
    return [json.loads(one["detail"])["action"] for one in failed]


def test_an_alarm_that_repeats_tells_each_event(listener: Listener) -> None:
    """Also those that come while another is being told."""
    names = [listener.ask("POST", "/image/v2/images", {})["id"] for _ in range(5)]
    assert sorted(traits["resource_id"] for _, traits in listener.events()) == sorted(names)
    assert losses(listener) == []


def test_a_storm_of_events_is_bounded_and_its_loss_stands_in_the_history(
    listener: Listener,
) -> None:
    """Once for each minute, so a later storm stands there as well."""
    site = listener.site

    async def storm() -> None:
        async with site.database.write() as db:
            for _ in range(notifier.WAITING_MAX + 3):
                alarms = await rows.fetch_all(db, sa.select(events.TABLE))
                await events.occurred(db, site.meterd, alarms, EVENT, site.meterd.now_us())

    for count in (1, 2):
        site.env.advance(61 - site.meterd.now_us() / 1e6 % 60)
        site.run(storm())
        assert len(listener.events()) == notifier.WAITING_MAX
        assert losses(listener) == [listener.webhook.url] * count
