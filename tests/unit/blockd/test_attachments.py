"""Tests of volume attachments, through the attachments API and legacy actions."""

from __future__ import annotations

import pytest

from tests.support.block_harness import BlockStorageHarness
from tests.unit.blockd.volume_requests import INSTANCE, attach, status

CONNECTOR = {"host": "compute1", "mountpoint": "/dev/vdb"}


def test_attachment_lifecycle(site: BlockStorageHarness) -> None:
    """The volume's status follows the attachment from reservation to deletion."""
    volume = site.make("volume", size=1)["id"]
    attachment = attach(site, volume)
    assert (attachment["status"], attachment["connection_info"]) == ("reserved", {})
    assert status(site, volume) == "reserved"
    path = f"/attachments/{attachment['id']}"
    reply = site.call("PUT", path, {"attachment": {"connector": CONNECTOR}})
    info = reply.body["attachment"]["connection_info"]
    assert info["driver_volume_type"] == "nbd"
    assert info["export"] in site.exports.open_exports
    assert info["volume_id"] == volume
    assert site.call("POST", f"{path}/action", {"os-complete": None}).status == 204
    assert status(site, volume) == "in-use"
    volume_body = site.call("GET", f"/volumes/{volume}").body["volume"]
    assert volume_body["attachments"][0]["server_id"] == INSTANCE
    assert volume_body["attachments"][0]["device"] == "/dev/vdb"
    assert site.call("DELETE", f"/volumes/{volume}").status == 400
    assert site.admin("DELETE", path).status == 200
    assert status(site, volume) == "available"
    assert site.exports.open_exports == {}


def test_second_attachment_requires_multiattach_type(site: BlockStorageHarness) -> None:
    """A multiattach volume becomes available only after its last attachment ends."""
    plain = site.make("volume", size=1)["id"]
    attach(site, plain)
    second_attachment = {"attachment": {"volume_uuid": plain, "instance_uuid": INSTANCE}}
    assert site.call("POST", "/attachments", second_attachment).status == 400
    volume_type = {"name": "shared", "extra_specs": {"multiattach": "<is> True"}}
    assert site.admin("POST", "/types", {"volume_type": volume_type}).status == 200
    shared = site.make("volume", size=1, volume_type="shared")["id"]
    ids = []
    for host in ("a", "b"):
        attachment = attach(site, shared, connector={"host": host})
        site.call("POST", f"/attachments/{attachment['id']}/action", {"os-complete": None})
        ids.append(attachment["id"])
    assert len(site.exports.open_exports) == 2
    site.admin("DELETE", f"/attachments/{ids[0]}")
    assert status(site, shared) == "in-use"
    site.admin("DELETE", f"/attachments/{ids[1]}")
    assert status(site, shared) == "available"


def test_owner_cannot_delete_attachment_in_use(site: BlockStorageHarness) -> None:
    """CVE-2023-2088: the owner must not bypass the compute service to detach."""
    volume = site.make("volume", size=1)["id"]
    attachment = attach(site, volume, connector=CONNECTOR)
    site.call("POST", f"/attachments/{attachment['id']}/action", {"os-complete": None})
    assert site.call("DELETE", f"/attachments/{attachment['id']}").status == 409
    assert status(site, volume) == "in-use"
    assert site.admin("DELETE", f"/attachments/{attachment['id']}").status == 200


def test_legacy_detach_works_for_server_unknown_to_compute(site: BlockStorageHarness) -> None:
    volume = site.make("volume", size=1)["id"]
    action = f"/volumes/{volume}/action"
    attached = {"instance_uuid": INSTANCE, "mountpoint": "/dev/vdb"}
    assert site.admin("POST", action, {"os-attach": attached}).status == 202
    assert site.admin("POST", action, {"os-detach": {}}).status == 202
    assert status(site, volume) == "available"


def test_incomplete_reservation_expires_after_a_day(site: BlockStorageHarness) -> None:
    """The export that was opened for the reservation is closed too."""
    volume = site.make("volume", size=1)["id"]
    attachment = attach(site, volume, connector=CONNECTOR)
    assert attachment["id"] in site.exports.open_exports
    site.env.advance(86_401)
    site.run_until_idle()
    assert status(site, volume) == "available"
    assert site.exports.open_exports == {}
    assert site.call("GET", f"/attachments/{attachment['id']}").status == 404


def test_incomplete_multiattach_reservation_expires(site: BlockStorageHarness) -> None:
    """The volume's completed attachment is unaffected."""
    volume_type = {"name": "shared", "extra_specs": {"multiattach": "<is> True"}}
    site.admin("POST", "/types", {"volume_type": volume_type})
    volume = site.make("volume", size=1, volume_type="shared")["id"]
    used = attach(site, volume, connector=CONNECTOR)["id"]
    site.call("POST", f"/attachments/{used}/action", {"os-complete": None})
    attach(site, volume)
    site.env.advance(86_401)
    site.run_until_idle()
    remaining = site.call("GET", "/attachments").body["attachments"]
    assert ([attachment["id"] for attachment in remaining], status(site, volume)) == (
        [used],
        "in-use",
    )


def test_attach_is_cleaned_up_after_daemon_outage(site: BlockStorageHarness) -> None:
    """The request fails with 503, and the volume is freed once the daemon is back."""
    volume = site.make("volume", size=1)["id"]
    site.exports.down = True
    attributes = {"volume_uuid": volume, "instance_uuid": INSTANCE, "connector": CONNECTOR}
    assert site.call("POST", "/attachments", {"attachment": attributes}).status == 503
    site.exports.down = False
    site.env.advance(5)
    site.run_until_idle()
    assert status(site, volume) == "available"
    assert site.call("GET", "/attachments").body["attachments"] == []


def test_unreserve_works_after_failed_initialize_connection(site: BlockStorageHarness) -> None:
    """The legacy actions can release a reservation while the daemon is down."""
    volume = site.make("volume", size=1)["id"]
    action = f"/volumes/{volume}/action"
    assert site.call("POST", action, {"os-reserve": None}).status == 202
    site.exports.down = True
    initialize = {"os-initialize_connection": {"connector": CONNECTOR}}
    assert site.call("POST", action, initialize).status == 503
    assert site.call("POST", action, {"os-unreserve": None}).status == 202
    assert status(site, volume) == "available"


def test_legacy_attach_and_detach_actions(site: BlockStorageHarness) -> None:
    volume = site.make("volume", size=1)["id"]
    action = f"/volumes/{volume}/action"

    def act(name: str, argument: object = None) -> int:
        return site.call("POST", action, {name: argument}).status

    assert act("os-reserve") == 202
    assert act("os-reserve") == 400
    reply = site.call("POST", action, {"os-initialize_connection": {"connector": CONNECTOR}})
    assert reply.status == 200
    assert reply.body["connection_info"]["driver_volume_type"] == "nbd"
    assert act("os-attach", {"instance_uuid": INSTANCE, "mountpoint": "/dev/vdb"}) == 202
    assert status(site, volume) == "in-use"
    assert len(site.call("GET", "/attachments").body["attachments"]) == 1
    assert act("os-begin_detaching") == 202
    assert act("os-roll_detaching") == 202
    assert status(site, volume) == "in-use"
    assert act("os-begin_detaching") == 202
    assert act("os-terminate_connection", {"connector": CONNECTOR}) == 202
    assert act("os-detach", {}) == 202
    assert status(site, volume) == "available"
    assert site.exports.open_exports == {}


def test_read_only_volumes_are_attached_read_only(site: BlockStorageHarness) -> None:
    """A read-write attachment is rejected, and the export itself is read-only."""
    volume = site.make("volume", size=1)["id"]
    readonly = {"os-update_readonly_flag": {"readonly": True}}
    site.call("POST", f"/volumes/{volume}/action", readonly)
    attributes = {"volume_uuid": volume, "instance_uuid": INSTANCE, "connector": CONNECTOR}
    assert site.call("POST", "/attachments", {"attachment": attributes}).status == 400
    attachment = attach(site, volume, mode="ro", connector=CONNECTOR)
    assert attachment["connection_info"]["read_only"] is True
    assert site.exports.open_exports[attachment["id"]][1] is True


@pytest.mark.parametrize(
    "given",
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
def test_invalid_attachment_body_returns_400(site: BlockStorageHarness, given: object) -> None:
    assert site.call("POST", "/attachments", {"attachment": given}).status == 400


def test_qos_limits_are_applied_to_the_export(site: BlockStorageHarness) -> None:
    """Per-GiB limits are scaled by the volume's size."""
    volume_type = site.admin("POST", "/types", {"volume_type": {"name": "slow"}}).body[
        "volume_type"
    ]["id"]
    specs = {
        "name": "slow",
        "consumer": "back-end",
        "total_iops_sec": "50",
        "read_iops_sec_per_gb": "3",
    }
    qos = site.admin("POST", "/qos-specs", {"qos_specs": specs}).body["qos_specs"]["id"]
    path = f"/qos-specs/{qos}/associate?vol_type_id={volume_type}"
    assert site.admin("GET", path).status == 202
    volume = site.make("volume", size=2, volume_type="slow")["id"]
    attachment = attach(site, volume, connector=CONNECTOR)
    limits = site.exports.open_exports[attachment["id"]][2]
    assert (limits.total_iops, limits.read_iops) == (50, 6)


def test_attachment_can_complete_without_a_connector(site: BlockStorageHarness) -> None:
    """As in Cinder, the volume is in use even though no connection was initialised."""
    volume = site.make("volume", size=1)["id"]
    attachment = attach(site, volume)
    path = f"/attachments/{attachment['id']}"
    assert site.call("POST", f"{path}/action", {"os-complete": None}).status == 204
    assert status(site, volume) == "in-use"
    assert site.admin("DELETE", path).status == 200
    assert status(site, volume) == "available"
