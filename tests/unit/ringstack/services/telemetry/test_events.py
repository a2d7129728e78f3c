"""Tests of event alarms on a project's servers, volumes and other resources."""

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
from core.sql.database import Changes, Connection, record_event
from ringstack.services.telemetry.accounting import billable_resources
from ringstack.services.telemetry.alarms import events, notifier
from ringstack.services.telemetry.alarms.evaluator import Evaluator
from ringstack.services.telemetry.alarms.event import matches
from ringstack.services.telemetry.alarms.event_types import KINDS
from tests.support.servers.webhook import Webhook
from tests.support.services.alarm_definitions import event_alarm
from tests.support.services.compute_dependencies import IMAGE
from tests.support.services.telemetry_harness import TelemetryHarness

EVENT = {
    "message_id": "one",
    "event_type": "compute.instance.update",
    "traits": [["state", 1, "error"], ["vcpus", 2, 4]],
}


def condition(field: str, value: str, op: str = "eq", kind: str = "") -> dict[str, Any]:
    """Return one condition of an event query."""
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


def test_server_state_change_raises_an_event_alarm(harness: TelemetryHarness) -> None:
    """Only matching alarms in the server's project are raised."""
    server = harness.boot()
    query = [condition("traits.instance_id", server["id"]), condition("traits.state", "stopped")]
    rule = {"event_type": "compute.instance.up*", "query": query}
    same_project = harness.create_alarm(event_alarm(event_rule=rule))
    other_project = harness.create_alarm(event_alarm(event_rule=rule), who="other")
    harness.call("POST", f"/servers/{server['id']}/action", {"os-stop": None})
    harness.run_until_idle()
    harness.run(harness.notices.run_until_idle())
    alarm = harness.show_alarm(same_project)
    assert alarm["state"] == "alarm"
    assert "event_type=compute.instance.update> hits the query" in alarm["state_reason"]
    assert harness.show_alarm(other_project)["state"] == "insufficient data"


def test_event_alarms_are_evaluated_after_the_servers_transaction(
    harness: TelemetryHarness,
) -> None:
    """The number of alarms does not delay the transaction, and each gets the event once."""
    event_alarms = [
        harness.create_alarm(event_alarm(name=str(number), repeat_actions=True))
        for number in range(45)
    ]
    counted: list[int] = []

    async def count(db: Connection, changes: Changes) -> None:
        if "server" in changes:
            counted.append(await rows.count(db, events.TABLE, events.TABLE.c.state == "alarm"))

    harness.database.accounting_hooks.append(count)
    try:
        harness.boot()
    finally:
        harness.database.accounting_hooks.remove(count)
    assert set(counted) == {0}
    harness.run(harness.notices.run_until_idle())
    assert {harness.show_alarm(alarm)["state"] for alarm in event_alarms} == {"alarm"}


def test_event_alarm_failure_does_not_fail_the_server_operation(
    harness: TelemetryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*arguments: object) -> None:
        raise ValueError(arguments)

    monkeypatch.setattr(events, "queue_events", fail)
    assert harness.boot()["status"] == "ACTIVE"


def was_raised(harness: TelemetryHarness, alarm: dict[str, Any]) -> bool:
    """Return True if an alarm was raised since the last call, and reset it."""
    harness.run_until_idle()
    harness.run(harness.notices.run_until_idle())
    is_raised: bool = harness.show_alarm(alarm)["state"] == "alarm"
    harness.alarming("PUT", f"/v2/alarms/{alarm['alarm_id']}/state", "ok")
    return is_raised


def create_alarms(harness: TelemetryHarness, *types: str) -> dict[str, dict[str, Any]]:
    """Create one alarm for each event type."""
    return {
        event_type: harness.create_alarm(event_alarm(event_rule={"event_type": event_type}))
        for event_type in types
    }


def raised_event_types(
    harness: TelemetryHarness, alarms_by_type: dict[str, dict[str, Any]]
) -> list[str]:
    """Return the event types whose alarms were raised since the last call."""
    return [name for name, alarm in alarms_by_type.items() if was_raised(harness, alarm)]


def test_each_server_action_emits_its_event(harness: TelemetryHarness) -> None:
    actions = {"os-stop": "power_off", "os-start": "power_on", "pause": "pause"}
    names = ("create", *actions.values(), "delete")
    alarms_by_type = create_alarms(harness, *(f"compute.instance.{name}.end" for name in names))
    path = f"/servers/{harness.boot()['id']}"
    assert raised_event_types(harness, alarms_by_type) == ["compute.instance.create.end"]
    for action, name in actions.items():
        harness.call("POST", f"{path}/action", {action: None})
        assert raised_event_types(harness, alarms_by_type) == [f"compute.instance.{name}.end"]
    harness.call("DELETE", path)
    assert raised_event_types(harness, alarms_by_type) == ["compute.instance.delete.end"]


def test_volumes_and_snapshots_emit_events_including_deletion(harness: TelemetryHarness) -> None:
    alarms_by_type = create_alarms(
        harness, "volume.create.end", "volume.resize.*", "snapshot.c*", "*.delete.end"
    )
    query = [condition("traits.size", "2", kind="integer"), condition("traits.display_name", "v")]
    delete_alarm = harness.create_alarm(
        event_alarm(event_rule={"event_type": "volume.delete.*", "query": query})
    )

    def request(method: str, path: str, body: Any = None) -> Any:
        reply = harness.call(method, f"/v3{path}", body, prefix="/volume")
        assert reply.status < 300, reply
        return reply.body

    name = request("POST", "/volumes", {"volume": {"size": 1, "name": "v"}})["volume"]["id"]
    assert raised_event_types(harness, alarms_by_type) == ["volume.create.end"]
    request("POST", f"/volumes/{name}/action", {"os-extend": {"new_size": 2}})
    assert raised_event_types(harness, alarms_by_type) == ["volume.resize.*"]
    snapshot = request("POST", "/snapshots", {"snapshot": {"volume_id": name}})["snapshot"]["id"]
    assert raised_event_types(harness, alarms_by_type) == ["snapshot.c*"]
    request("DELETE", f"/snapshots/{snapshot}")
    assert (raised_event_types(harness, alarms_by_type), was_raised(harness, delete_alarm)) == (
        ["*.delete.end"],
        False,
    )
    request("DELETE", f"/volumes/{name}")
    assert was_raised(harness, delete_alarm)


def test_every_trait_maps_to_a_column_of_its_resource() -> None:
    for name, kind in KINDS.items():
        columns = set(billable_resources.KINDS[name][0].c.keys())
        assert {column_path.partition(".")[0] for column_path in kind.traits.values()} <= columns


def test_rolled_back_event_is_not_emitted(harness: TelemetryHarness) -> None:
    """The event is dropped even though the enclosing transaction commits."""
    (alarm,) = create_alarms(harness, "floatingip.*").values()
    row = {"id": "one", "project_id": alarm["project_id"]}

    async def work(*, fails: bool) -> None:
        async with harness.database.shared_transaction():
            with contextlib.suppress(ValueError):
                async with harness.database.write() as db:
                    record_event(db, "floating_ip", "delete", row)
                    if fails:
                        raise ValueError

    for fails in (True, False):
        harness.run(work(fails=fails))
        assert was_raised(harness, alarm) is not fails


def test_unsupported_event_type_is_rejected_with_a_reason(harness: TelemetryHarness) -> None:
    definition = event_alarm(event_rule={"event_type": "share.create.*"})
    reply = harness.alarming("POST", "/v2/alarms", definition)
    message = reply.body["error_message"]["faultstring"]
    assert (reply.status, "share.create.*" in message, "volume.create.end" in message) == (
        400,
        True,
        True,
    )


@pytest.mark.parametrize(
    ("rule", "reason"),
    [
        ({"event_type": "dummy"}, "no events of the type dummy"),
        ({"event_type": "volume.create"}, "no events of the type volume.create"),
        (
            {"event_type": "volume.*", "query": [condition("traits.vcpus", "1")]},
            "do not include traits.vcpus",
        ),
    ],
)
def test_alarm_that_can_never_match_reports_it_in_its_reason(
    harness: TelemetryHarness, rule: dict[str, Any], reason: str
) -> None:
    """The reason is cleared when the rule is fixed, and returns if the rule breaks again."""
    alarm = harness.create_alarm(event_alarm(event_rule=rule))
    path = f"/v2/alarms/{alarm['alarm_id']}"

    def reason_after_evaluation() -> str:
        harness.env.advance(60)
        harness.run(Evaluator(harness.meterd).evaluate_due())
        return str(harness.alarming("GET", path).body["state_reason"])

    assert alarm["state_reason"] == "Not evaluated yet"
    assert reason_after_evaluation().endswith(reason)
    assert harness.alarming("PUT", path, event_alarm()).body["state_reason"] == "Not evaluated yet"
    assert reason_after_evaluation() == "Not evaluated yet"
    harness.alarming("PUT", path, event_alarm(event_rule=rule))
    assert reason_after_evaluation().endswith(reason)
    harness.env.advance(60)
    assert harness.run(Evaluator(harness.meterd).evaluate_due()) == 0


def test_load_balancer_alarm_reports_that_the_pool_is_missing(harness: TelemetryHarness) -> None:
    """Aodh behaves the same way without Octavia."""
    kind, rule = "loadbalancer_member_health", {"stack_id": "s", "autoscaling_group_id": "g"}
    definition = {"name": "a", "type": kind, f"{kind}_rule": rule}
    assert harness.alarming("POST", "/v2/alarms", definition).status == 400
    alarm = harness.create_alarm(definition | {f"{kind}_rule": rule | {"pool_id": "p"}})
    harness.evaluate_alarms()
    evaluated = harness.show_alarm(alarm)
    assert evaluated["state"] == "insufficient data"
    assert evaluated["state_reason"].endswith("no load balancers, so pool p does not exist")


SERVER_EVENT_PREFIX = "compute.instance."


class Listener:
    """A separate cloud with an alarm whose webhook receives every event of a project."""

    def __init__(self, harness: TelemetryHarness, webhook: Webhook) -> None:
        self.harness, self.webhook = harness, webhook
        self.alarm = harness.create_alarm(
            event_alarm(repeat_actions=True, alarm_actions=[webhook.url])
        )

    def request(self, method: str, path: str, body: Any = None, **options: Any) -> Any:
        """Send a request that must succeed. `path` starts with the service prefix."""
        prefix, _, rest = path[1:].partition("/")
        reply = self.harness.call(method, f"/{rest}", body, prefix=f"/{prefix}", **options)
        assert reply.status < 300, reply
        return reply.body

    def events(self) -> list[tuple[str, dict[str, Any]]]:
        """Return the type and traits of each event since the last call."""
        self.harness.run_until_idle()
        self.harness.run(self.harness.notices.run_until_idle())
        received = [payload["reason_data"]["event"] for _, payload in self.webhook.received]
        self.webhook.received.clear()
        return [
            (event["event_type"], {name: value for name, _, value in event["traits"]})
            for event in received
        ]

    def types(self, prefix: str = "") -> list[str]:
        """Return the new event types with `prefix` stripped, omitting the common `update`."""
        names = (name.removeprefix(prefix) for name, _ in self.events() if name.startswith(prefix))
        return sorted(name for name in names if name != "update")


@pytest.fixture
def listener(tmp_path: Path) -> Iterator[Listener]:
    with (
        contextlib.closing(TelemetryHarness(tmp_path)) as harness,
        contextlib.closing(Webhook(harness.loop)) as webhook,
    ):
        yield Listener(harness, webhook)


def test_every_server_action_emits_an_end_event(listener: Listener) -> None:
    harness = listener.harness
    name = harness.boot()["id"]
    assert listener.types(SERVER_EVENT_PREFIX) == ["create.end"]
    steps: list[tuple[str, Any, str]] = [
        ("reboot", {"type": "HARD"}, "reboot"),
        *((verb, None, verb) for verb in ("pause", "unpause", "suspend", "resume")),
        ("rescue", {}, "rescue"),
        ("unrescue", None, "unrescue"),
        ("resize", {"flavorRef": "2"}, "resize"),
        ("revertResize", None, "resize.revert"),
        ("migrate", None, "resize"),
        ("confirmResize", None, "resize.confirm"),
        ("rebuild", {"imageRef": IMAGE}, "rebuild"),
        ("createImage", {"name": "copy"}, "snapshot"),
        *((verb, None, verb) for verb in ("shelve", "unshelve")),
        ("forceDelete", None, "delete"),
    ]
    for action, body, event_name in steps:
        assert harness.act(name, action, body, who="demo:admin").status < 300, action
        assert listener.types(SERVER_EVENT_PREFIX) == [f"{event_name}.end"], action


def test_volume_attach_and_detach_emit_events(listener: Listener) -> None:
    path = f"/compute/v2.1/servers/{listener.harness.boot()['id']}/os-volume_attachments"
    name = listener.request("POST", "/volume/v3/volumes", {"volume": {"size": 1}})["volume"]["id"]
    listener.events()
    listener.request("POST", path, {"volumeAttachment": {"volumeId": name}})
    assert listener.types(SERVER_EVENT_PREFIX) == ["volume.attach"]
    listener.request("DELETE", f"{path}/{name}")
    assert listener.types(SERVER_EVENT_PREFIX) == ["volume.detach"]


def test_server_without_a_host_emits_error_events(listener: Listener) -> None:
    listener.harness.env.advance(600)  # Let the heartbeats of all hosts expire.
    listener.harness.begin()
    states = {name: traits["state"] for name, traits in listener.events()}
    assert states == {
        f"{SERVER_EVENT_PREFIX}update": "error",
        f"{SERVER_EVENT_PREFIX}create.error": "error",
    }


@pytest.mark.parametrize(
    ("action", "body", "told"),
    [
        ("rebuild", {"imageRef": IMAGE}, "rebuild"),
        ("resize", {"flavorRef": "2"}, "resize"),
        ("migrate", None, "resize"),
        ("evacuate", {}, "rebuild"),
    ],
)
def test_failed_action_emits_the_matching_error_event(
    listener: Listener, action: str, body: Any, told: str
) -> None:
    harness = listener.harness
    server = harness.boot()
    listener.events()
    if action == "evacuate":
        dead = server["OS-EXT-SRV-ATTR:host"]
        harness.apis[dead].down = True
        harness.env.advance(20)
        harness.report(next(host for host in harness.fakes if host != dead))
    path = f"/compute/v2.1/servers/{server['id']}/action"
    listener.request("POST", path, {action: body}, who="demo:admin", version="2.90")
    too_late = {"attempts": 1, "deadline_us": 0}
    harness.volumes.transact(lambda db: rows.update_where(db, JOBS.table, too_late, sa.true()))
    assert listener.types(SERVER_EVENT_PREFIX) == [f"{told}.error"]


def test_image_emits_one_activate_event_for_any_data_source(listener: Listener) -> None:
    image_body = {"disk_format": "raw", "container_format": "bare"}
    path = f"/image/v2/images/{listener.request('POST', '/image/v2/images', image_body)['id']}"
    assert listener.types("image.") == ["create"]
    listener.request("PUT", f"{path}/file", raw=b"1", content_type="application/octet-stream")
    assert listener.types("image.") == ["activate"]
    for action in ("deactivate", "reactivate"):
        listener.request("POST", f"{path}/actions/{action}")
    listener.request("DELETE", path)
    assert listener.types("image.") == ["delete"]
    listener.harness.act(listener.harness.boot()["id"], "createImage", {"name": "copy"})
    assert listener.types("image.") == ["activate", "create"]
    name = listener.request("POST", "/volume/v3/volumes", {"volume": {"size": 1}})["volume"]["id"]
    listener.events()
    upload = {"os-volume_upload_image": {"image_name": "copy", "disk_format": "raw"}}
    listener.request("POST", f"/volume/v3/volumes/{name}/action", upload)
    assert listener.types("image.") == ["activate", "create"]


def test_restore_manage_and_unmanage_emit_create_and_delete_events(
    listener: Listener,
) -> None:
    def post(path: str, body: Any) -> Any:
        response = listener.request("POST", f"/volume/v3{path}", body, who="demo:admin")
        return response and next(iter(response.values()))

    name = post("/volumes", {"volume": {"size": 1}})["id"]
    listener.events()
    backup = post("/backups", {"backup": {"volume_id": name}})["id"]
    listener.events()
    snapshot_id = post("/snapshots", {"snapshot": {"volume_id": name}})["id"]
    listener.events()
    post(f"/backups/{backup}/restore", {"restore": {}})
    assert listener.types() == ["volume.create.end"]
    post(f"/backups/{backup}/restore", {"restore": {"volume_id": name}})
    assert listener.types() == []
    post(f"/snapshots/{snapshot_id}/action", {"os-unmanage": {}})
    assert listener.types() == ["snapshot.delete.end"]
    snapshot_body = {"volume_id": name, "ref": {"source-name": f"snapshot-{snapshot_id}"}}
    snapshot_id = post("/os-snapshot-manage", {"snapshot": snapshot_body})["id"]
    assert listener.types() == ["snapshot.create.end"]
    listener.request("DELETE", f"/volume/v3/snapshots/{snapshot_id}")
    listener.events()
    post(f"/volumes/{name}/action", {"os-unmanage": {}})
    assert listener.types() == ["volume.delete.end"]
    post("/os-volume-manage", {"volume": {"host": "node1", "ref": {"source-name": name}}})
    assert listener.types() == ["volume.create.end"]


def test_floating_ips_emit_events(listener: Listener) -> None:
    external_network = {"network": {"name": "outside", "router:external": True}}
    network = listener.request("POST", "/network/v2.0/networks", external_network, who="admin")[
        "network"
    ]["id"]
    subnet = {"network_id": network, "ip_version": 4, "cidr": "203.0.113.0/24"}
    listener.request("POST", "/network/v2.0/subnets", {"subnet": subnet}, who="admin")
    path = "/network/v2.0/floatingips"
    created = listener.request("POST", path, {"floatingip": {"floating_network_id": network}})
    assert listener.types() == ["floatingip.create.end"]
    listener.request("DELETE", f"{path}/{created['floatingip']['id']}")
    assert listener.types() == ["floatingip.delete.end"]


def failed_actions(listener: Listener) -> list[str]:
    """Return the action URLs that the alarm's history records as failed."""
    history = listener.request("GET", f"/alarming/v2/alarms/{listener.alarm['alarm_id']}/history")
    failed = (change for change in history if change["type"] == "action failed")
    return [json.loads(failure["detail"])["action"] for failure in failed]


def test_repeating_alarm_notifies_for_every_event(listener: Listener) -> None:
    """This includes events that arrive during another notification."""
    names = [listener.request("POST", "/image/v2/images", {})["id"] for _ in range(5)]
    assert sorted(traits["resource_id"] for _, traits in listener.events()) == sorted(names)
    assert failed_actions(listener) == []


def test_event_storm_is_bounded_and_the_loss_is_recorded(
    listener: Listener,
) -> None:
    """The loss is recorded once per minute, so a later storm also appears in the history."""
    harness = listener.harness

    async def storm() -> None:
        async with harness.database.write() as db:
            for _ in range(notifier.PENDING_MAX + 3):
                alarms = await rows.fetch_all(db, sa.select(events.TABLE))
                await events.fire_matching_alarms(
                    db, harness.meterd, alarms, EVENT, harness.meterd.now_us()
                )

    for count in (1, 2):
        harness.env.advance(61 - harness.meterd.now_us() / 1e6 % 60)
        harness.run(storm())
        assert len(listener.events()) == notifier.PENDING_MAX
        assert failed_actions(listener) == [listener.webhook.url] * count
