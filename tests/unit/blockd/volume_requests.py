"""Block Storage requests for attachments and groups."""

from __future__ import annotations

from tests.support.services.block_harness import BlockStorageHarness

INSTANCE = "11111111-1111-4111-8111-111111111111"


def attach(harness: BlockStorageHarness, volume: str, **more: object) -> dict:
    """Create an attachment for a volume and return it."""
    attributes = {"volume_uuid": volume, "instance_uuid": INSTANCE, **more}
    reply = harness.call("POST", "/attachments", {"attachment": attributes})
    assert reply.status == 200, reply
    attachment: dict = reply.body["attachment"]
    return attachment


def status(harness: BlockStorageHarness, volume: str) -> str:
    """Return a volume's status."""
    return harness.status("volume", volume)


def create_group(harness: BlockStorageHarness, count: int) -> tuple[str, list[str]]:
    """Create a group with `count` volumes; return the group ID and the volume IDs."""
    volume_type = harness.call("GET", "/types/default").body["volume_type"]["id"]
    group_type = harness.call("GET", "/group_types/default").body["group_type"]["id"]
    group_spec = {"group_type": group_type, "volume_types": [volume_type], "name": "group"}
    group = harness.call("POST", "/groups", {"group": group_spec}).body["group"]["id"]
    names = [
        harness.create("volume", size=1, group_id=group, volume_type=volume_type)["id"]
        for _ in range(count)
    ]
    return group, names
