"""Block Storage requests for attachments and groups."""

from __future__ import annotations

from tests.support.block_harness import BlockStorageHarness

INSTANCE = "11111111-1111-4111-8111-111111111111"


def attach(site: BlockStorageHarness, volume: str, **more: object) -> dict:
    """Create an attachment for a volume and return it."""
    attributes = {"volume_uuid": volume, "instance_uuid": INSTANCE, **more}
    reply = site.call("POST", "/attachments", {"attachment": attributes})
    assert reply.status == 200, reply
    attachment: dict = reply.body["attachment"]
    return attachment


def status(site: BlockStorageHarness, volume: str) -> str:
    """Return a volume's status."""
    return site.status("volume", volume)


def create_group(site: BlockStorageHarness, count: int) -> tuple[str, list[str]]:
    """Create a group with `count` volumes; return the group ID and the volume IDs."""
    volume_type = site.call("GET", "/types/default").body["volume_type"]["id"]
    group_type = site.call("GET", "/group_types/default").body["group_type"]["id"]
    group_spec = {"group_type": group_type, "volume_types": [volume_type], "name": "group"}
    group = site.call("POST", "/groups", {"group": group_spec}).body["group"]["id"]
    names = [
        site.make("volume", size=1, group_id=group, volume_type=volume_type)["id"]
        for _ in range(count)
    ]
    return group, names
