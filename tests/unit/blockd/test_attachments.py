"""Tests of volume attachments, through the attachments API and legacy actions."""

from __future__ import annotations

import pytest

from tests.support.services.block_harness import BlockStorageHarness
from tests.unit.blockd.volume_requests import INSTANCE, attach, status

CONNECTOR = {"host": "compute1", "mountpoint": "/dev/vdb"}


def test_attachment_lifecycle(harness: BlockStorageHarness) -> None:
    """The volume's status follows the attachment from reservation to deletion."""
    volume = harness.create("volume", size=1)["id"]
    attachment = attach(harness, volume)
    assert (attachment["status"], attachment["connection_info"]) == ("reserved", {})
    assert status(harness, volume) == "reserved"
    path = f"/attachments/{attachment['id']}"
    reply = harness.call("PUT", path, {"attachment": {"connector": CONNECTOR}})
    info = reply.body["attachment"]["connection_info"]
    assert info["driver_volume_type"] == "nbd"
    assert info["export"] in harness.exports.open_exports
    assert info["volume_id"] == volume
    assert harness.call("POST", f"{path}/action", {"os-complete": None}).status == 204
    assert status(harness, volume) == "in-use"
    volume_body = harness.call("GET", f"/volumes/{volume}").body["volume"]
    assert volume_body["attachments"][0]["server_id"] == INSTANCE
    assert volume_body["attachments"][0]["device"] == "/dev/vdb"
    assert harness.call("DELETE", f"/volumes/{volume}").status == 400
    assert harness.admin("DELETE", path).status == 200
    assert status(harness, volume) == "available"
    assert harness.exports.open_exports == {}


def test_second_attachment_requires_multiattach_type(harness: BlockStorageHarness) -> None:
    """A multiattach volume becomes available only after its last attachment ends."""
    plain = harness.create("volume", size=1)["id"]
    attach(harness, plain)
    second_attachment = {"attachment": {"volume_uuid": plain, "instance_uuid": INSTANCE}}
    assert harness.call("POST", "/attachments", second_attachment).status == 400
    volume_type = {"name": "shared", "extra_specs": {"multiattach": "<is> True"}}
    assert harness.admin("POST", "/types", {"volume_type": volume_type}).status == 200
    shared = harness.create("volume", size=1, volume_type="shared")["id"]
    ids = []
    for host in ("a", "b"):
        attachment = attach(harness, shared, connector={"host": host})
        harness.call("POST", f"/attachments/{attachment['id']}/action", {"os-complete": None})
        ids.append(attachment["id"])
    assert len(harness.exports.open_exports) == 2
    harness.admin("DELETE", f"/attachments/{ids[0]}")
    assert status(harness, shared) == "in-use"
    harness.admin("DELETE", f"/attachments/{ids[1]}")
    assert status(harness, shared) == "available"


def test_owner_cannot_delete_attachment_in_use(harness: BlockStorageHarness) -> None:
    """CVE-2023-2088: the owner must not bypass the compute service to detach."""
    volume = harness.create("volume", size=1)["id"]
    attachment = attach(harness, volume, connector=CONNECTOR)
    harness.call("POST", f"/attachments/{attachment['id']}/action", {"os-complete": None})
    assert harness.call("DELETE", f"/attachments/{attachment['id']}").status == 409
    assert status(harness, volume) == "in-use"
    assert harness.admin("DELETE", f"/attachments/{attachment['id']}").status == 200


def test_legacy_detach_works_for_server_unknown_to_compute(harness: BlockStorageHarness) -> None:
    volume = harness.create("volume", size=1)["id"]
    action = f"/volumes/{volume}/action"
    attached = {"instance_uuid": INSTANCE, "mountpoint": "/dev/vdb"}
    assert harness.admin("POST", action, {"os-attach": attached}).status == 202
    assert harness.admin("POST", action, {"os-detach": {}}).status == 202
    assert status(harness, volume) == "available"


def test_incomplete_reservation_expires_after_a_day(harness: BlockStorageHarness) -> None:
    """The export that was opened for the reservation is closed too."""
    volume = harness.create("volume", size=1)["id"]
    attachment = attach(harness, volume, connector=CONNECTOR)
    assert attachment["id"] in harness.exports.open_exports
    harness.env.advance(86_401)
    harness.run_until_idle()
    assert status(harness, volume) == "available"
    assert harness.exports.open_exports == {}
    assert harness.call("GET", f"/attachments/{attachment['id']}").status == 404


def test_incomplete_multiattach_reservation_expires(harness: BlockStorageHarness) -> None:
    """The volume's completed attachment is unaffected."""
    volume_type = {"name": "shared", "extra_specs": {"multiattach": "<is> True"}}
    harness.admin("POST", "/types", {"volume_type": volume_type})
    volume = harness.create("volume", size=1, volume_type="shared")["id"]
    used = attach(harness, volume, connector=CONNECTOR)["id"]
    harness.call("POST", f"/attachments/{used}/action", {"os-complete": None})
    attach(harness, volume)
    harness.env.advance(86_401)
    harness.run_until_idle()
    remaining = harness.call("GET", "/attachments").body["attachments"]
    assert ([attachment["id"] for attachment in remaining], status(harness, volume)) == (
        [used],
        "in-use",
    )


def test_attach_is_cleaned_up_after_daemon_outage(harness: BlockStorageHarness) -> None:
    """The request fails with 503, and the volume is freed once the daemon is back."""
    volume = harness.create("volume", size=1)["id"]
    harness.exports.down = True
    attributes = {"volume_uuid": volume, "instance_uuid": INSTANCE, "connector": CONNECTOR}
    assert harness.call("POST", "/attachments", {"attachment": attributes}).status == 503
    harness.exports.down = False
    harness.env.advance(5)
    harness.run_until_idle()
    assert status(harness, volume) == "available"
    assert harness.call("GET", "/attachments").body["attachments"] == []


def test_unreserve_works_after_failed_initialize_connection(harness: BlockStorageHarness) -> None:
    """The legacy actions can release a reservation while the daemon is down."""
    volume = harness.create("volume", size=1)["id"]
    action = f"/volumes/{volume}/action"
    assert harness.call("POST", action, {"os-reserve": None}).status == 202
    harness.exports.down = True
    initialize = {"os-initialize_connection": {"connector": CONNECTOR}}
    assert harness.call("POST", action, initialize).status == 503
    assert harness.call("POST", action, {"os-unreserve": None}).status == 202
    assert status(harness, volume) == "available"


def test_legacy_attach_and_detach_actions(harness: BlockStorageHarness) -> None:
    volume = harness.create("volume", size=1)["id"]
    action = f"/volumes/{volume}/action"

    def act(name: str, argument: object = None) -> int:
        return harness.call("POST", action, {name: argument}).status

    assert act("os-reserve") == 202
    assert act("os-reserve") == 400
    reply = harness.call("POST", action, {"os-initialize_connection": {"connector": CONNECTOR}})
    assert reply.status == 200
    assert reply.body["connection_info"]["driver_volume_type"] == "nbd"
    assert act("os-attach", {"instance_uuid": INSTANCE, "mountpoint": "/dev/vdb"}) == 202
    assert status(harness, volume) == "in-use"
    assert len(harness.call("GET", "/attachments").body["attachments"]) == 1
    assert act("os-begin_detaching") == 202
    assert act("os-roll_detaching") == 202
    assert status(harness, volume) == "in-use"
    assert act("os-begin_detaching") == 202
    assert act("os-terminate_connection", {"connector": CONNECTOR}) == 202
    assert act("os-detach", {}) == 202
    assert status(harness, volume) == "available"
    assert harness.exports.open_exports == {}


def test_read_only_volumes_are_attached_read_only(harness: BlockStorageHarness) -> None:
    """A read-write attachment is rejected, and the export itself is read-only."""
    volume = harness.create("volume", size=1)["id"]
    readonly = {"os-update_readonly_flag": {"readonly": True}}
    harness.call("POST", f"/volumes/{volume}/action", readonly)
    attributes = {"volume_uuid": volume, "instance_uuid": INSTANCE, "connector": CONNECTOR}
    assert harness.call("POST", "/attachments", {"attachment": attributes}).status == 400
    attachment = attach(harness, volume, mode="ro", connector=CONNECTOR)
    assert attachment["connection_info"]["read_only"] is True
    assert harness.exports.open_exports[attachment["id"]][1] is True


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"volume_uuid": "x"},
        {"volume_uuid": INSTANCE, "mode": "rx"},
        {"volume_uuid": INSTANCE, "connector": []},
        {"volume_uuid": INSTANCE, "extra": 1},
        {"volume_uuid": INSTANCE, "connector": {"host": "a\0b"}},
        {"volume_uuid": INSTANCE, "connector": {"host": 7}},
    ],
)
def test_invalid_attachment_body_returns_400(harness: BlockStorageHarness, fields: object) -> None:
    assert harness.call("POST", "/attachments", {"attachment": fields}).status == 400


def test_qos_limits_are_applied_to_the_export(harness: BlockStorageHarness) -> None:
    """Per-GiB limits are scaled by the volume's size."""
    volume_type = harness.admin("POST", "/types", {"volume_type": {"name": "slow"}}).body[
        "volume_type"
    ]["id"]
    specs = {
        "name": "slow",
        "consumer": "back-end",
        "total_iops_sec": "50",
        "read_iops_sec_per_gb": "3",
    }
    qos = harness.admin("POST", "/qos-specs", {"qos_specs": specs}).body["qos_specs"]["id"]
    path = f"/qos-specs/{qos}/associate?vol_type_id={volume_type}"
    assert harness.admin("GET", path).status == 202
    volume = harness.create("volume", size=2, volume_type="slow")["id"]
    attachment = attach(harness, volume, connector=CONNECTOR)
    limits = harness.exports.open_exports[attachment["id"]][2]
    assert (limits.total_iops, limits.read_iops) == (50, 6)


def test_attachment_can_complete_without_a_connector(harness: BlockStorageHarness) -> None:
    """As in Cinder, the volume is in use even though no connection was initialised."""
    volume = harness.create("volume", size=1)["id"]
    attachment = attach(harness, volume)
    path = f"/attachments/{attachment['id']}"
    assert harness.call("POST", f"{path}/action", {"os-complete": None}).status == 204
    assert status(harness, volume) == "in-use"
    assert harness.admin("DELETE", path).status == 200
    assert status(harness, volume) == "available"
