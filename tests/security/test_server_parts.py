"""What a server is made of: a caller sees more than their project owns, and things of others may carry its id."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.compute_harness import IMAGE, NETWORK, PROJECTS, ComputeHarness

OWN, OTHER = PROJECTS["demo"], PROJECTS["other"]
VICTIM = "11111111-2222-4333-8444-555555555555"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[ComputeHarness]:
    made = ComputeHarness(tmp_path)
    yield made
    made.close()


def test_a_server_takes_only_ports_of_its_project(site: ComputeHarness) -> None:
    """The owner of a shared network sees the ports of its members, an administrator those of all."""
    port = site.networks.add(project_id=OTHER).id
    body = {"name": "one", "flavorRef": "1", "imageRef": IMAGE, "networks": [{"port": port}]}
    for who in ("demo", "admin"):
        refused = site.call("POST", "/servers", {"server": body}, who=who)
        assert refused.status == 400, refused
        assert "not usable" in str(refused.body) or "could not be found" in str(refused.body)
    server = site.boot()["id"]
    for who in ("demo", "admin"):
        attach = {"interfaceAttachment": {"port_id": port}}
        refused = site.call("POST", f"/servers/{server}/os-interface", attach, who=who)
        assert refused.status in {400, 404}, refused
    assert site.networks.ports[port].device_id == ""
    own = site.networks.add(project_id=OWN).id
    assert site.boot(networks=[{"port": own}])["status"] == "ACTIVE"


def test_a_strangers_port_with_a_servers_id_is_neither_taken_nor_removed(
    site: ComputeHarness,
) -> None:
    """Anybody may write any `device_id` on a port of theirs."""
    server = site.begin()
    planted = {"device_id": server, "device_owner": "compute:nova", "project_id": OTHER}
    port = site.networks.add(**planted).id
    site.settle()
    shown = site.call("GET", f"/servers/{server}/os-interface").body["interfaceAttachments"]
    assert [one["port_id"] for one in shown] != [port]
    site.call("DELETE", f"/servers/{server}")
    site.settle()
    assert list(site.networks.ports) == [port]


def test_a_strangers_port_with_a_servers_id_gets_no_group_of_the_server(
    site: ComputeHarness,
) -> None:
    """Anybody may write any id as the device of his port. In the group he would be let in wherever its members are."""
    name, prefix = site.boot()["id"], "/network/v2.0"
    (own,) = site.networks.ports
    foreign = site.networks.add(PROJECTS["other"], device_id=name, device_owner="compute:nova")
    body = {"security_group": {"name": "web"}}
    made = site.call("POST", "/security-groups", body, prefix=prefix).body["security_group"]["id"]
    assert site.act(name, "addSecurityGroup", {"name": "web"}).status == 202
    held = site.networks.ports
    assert made in held[own].group_ids
    assert held[foreign.id].group_ids == foreign.group_ids


def test_ports_of_servers_are_made_with_no_more_rights_than_their_users_have(
    site: ComputeHarness,
) -> None:
    """An address of choice in somebody else's shared network, the gateway's say, is refused through Compute too."""
    chosen = [{"uuid": NETWORK, "fixed_ip": "10.0.0.1"}]
    refused = site.boot(networks=chosen)
    assert refused["status"] == "ERROR"
    assert site.networks.ports == {}
    by_admin = site.boot(who="admin", networks=[{"uuid": NETWORK, "fixed_ip": "10.0.0.77"}])
    assert by_admin["addresses"]["private"][0]["addr"] == "10.0.0.77"


def test_rotation_removes_backups_and_nothing_that_looks_like_one(site: ComputeHarness) -> None:
    """Properties of images travel with volumes and are anybody's to write; which images are backups is the service's to know."""
    server = site.boot()["id"]
    looks = {"instance_uuid": server, "image_type": "backup", "backup_type": "daily"}
    for number, owner in enumerate((OTHER, OWN)):
        name = VICTIM[:-1] + str(number)
        site.images.add(name, name="mine", owner=owner, properties=looks)
    before = set(site.images.held)

    def back_up(kind: str = "daily") -> str:
        body = {"name": "b", "backup_type": kind, "rotation": 1}
        reply = site.act(server, "createBackup", body)
        assert reply.status == 202, reply
        site.env.advance(60)
        return str(reply.body["image_id"])

    first, weekly, given = back_up(), back_up("weekly"), back_up()
    assert set(site.images.held) == before | {weekly, given}
    assert first not in site.images.held
    site.images.change(given, owner=OTHER)  # by an administrator
    last = back_up()
    assert set(site.images.held) == before | {weekly, given, last}


def test_metadata_of_a_server_cannot_choose_the_id_of_its_image(site: ComputeHarness) -> None:
    """`createImage` and `createBackup` with an `id`, an `owner` or a `visibility` among the metadata."""
    server = site.boot()["id"]
    planted = {"id": VICTIM, "owner": OTHER, "visibility": "public", "note": "kept"}
    more = {"backup_type": "daily", "rotation": 1}
    for action, body in (("createImage", {}), ("createBackup", more)):
        asked = {"name": "copy", "metadata": planted, **body}
        assert site.act(server, action, asked).status == 202
        made = [one for one in site.images.held.values() if one.name == "copy"][-1]
        assert (made.properties["note"], made.owner) == ("kept", OWN)
        assert made.id != VICTIM
        shown = site.call("GET", f"/images/{made.id}", prefix="/image/v2").body
        assert shown["visibility"] == "private"


def test_a_volume_that_changes_hands_before_it_is_attached_is_left_alone(
    site: ComputeHarness,
) -> None:
    """What counts is whose it is when it is reserved, and what a server never had does not go with it."""
    volume = site.volumes.add().id
    data = {"uuid": volume, "source_type": "volume", "destination_type": "volume"}
    data["delete_on_termination"] = True
    root = {"uuid": IMAGE, "source_type": "image", "destination_type": "local", "boot_index": 0}
    site.volumes.change(volume, project_id=OTHER)
    body = {"name": "one", "flavorRef": "1", "imageRef": IMAGE, "networks": "none"}
    body["block_device_mapping_v2"] = [root, data]
    for who in ("demo", "admin"):
        assert site.call("POST", "/servers", {"server": body}, who=who).status in {202, 400}
        site.settle()
        assert not [one for one in site.volumes.attachments.values() if one[0] == volume]
    assert volume in site.volumes.held
    running = site.boot()["id"]
    body = {"volumeAttachment": {"volumeId": volume}}
    path = f"/servers/{running}/os-volume_attachments"
    assert site.call("POST", path, body, who="admin").status == 400
