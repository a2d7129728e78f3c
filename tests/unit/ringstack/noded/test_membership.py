"""Tests for adding and removing nodes, using the primary node's files."""

from __future__ import annotations

import asyncio
import re
import shutil
from pathlib import Path

import msgspec
import pytest

from core.errors import Conflict, Corrupt, Refused
from core.installation import Installation
from core.real import RealEnv
from core.rpc.membership import Member, decode_signed, encode_signed
from core.rpc.mtls import AUTHORITY_KEY, KEY, MEMBERSHIP_FILE, Trust
from core.rpc.node_key import node_key
from objectd.identity import DeviceIdentity
from ring.file import decode_epoch, encode_epoch
from ring.goal import Goal
from ring.store import RingStore
from ringstack.noded import certificate_authority, device_cluster_record, primary, wire
from ringstack.noded.conductor import RingFiles
from ringstack.noded.gossip import accept_membership
from ringstack.noded.main import release_removed_devices
from ringstack.noded.primary import TOKEN_S
from ringstack.noded.role import Role
from tests.unit.ringstack.noded.cluster import NOW_US, add_node, build_join_request, create_primary


@pytest.fixture
def alpha(tmp_path: Path) -> Installation:
    return create_primary(tmp_path / "alpha")


def test_joining_node_has_its_devices_staged(alpha: Installation, tmp_path: Path) -> None:
    """The node receives a certificate, the membership list, the ring and the secrets.

    No data moves yet.
    """
    key = alpha.keys / "1"
    key.parent.mkdir(parents=True)
    key.write_text("00" * 32)
    beta = add_node(alpha, tmp_path / "beta", "beta")
    assert (beta.keys / "1").read_bytes() == key.read_bytes()
    assert (beta.keys / "1").stat().st_mode & 0o077 == 0
    assert [member.name for member in primary.membership_of(beta).members] == ["alpha", "beta"]
    assert beta.secrets() == alpha.secrets()
    assert beta.config().installation == alpha.config().installation
    assert RingStore(beta.ring).numbers() == [1]
    staged = RingStore(alpha.ring).draft().devices[3:]
    assert [(device.id, device.name, device.node, device.zone) for device in staged] == [
        (3, "beta-d0", "beta", 2),
        (4, "beta-d1", "beta", 2),
    ]
    assert [device.address for device in staged] == ["tls:127.0.0.1:7201", "tls:127.0.0.1:7202"]
    assert Trust(beta.identity).admits("alpha")
    assert Trust(alpha.identity).admits("beta")


def test_a_joining_node_receives_only_the_shared_keys(alpha: Installation, tmp_path: Path) -> None:
    """A compute agent that ran before the cloud had other nodes left a private key in DATA/keys."""
    (alpha.identity / KEY).rename(tmp_path / KEY)
    node_key(alpha)
    (tmp_path / KEY).rename(alpha.identity / KEY)
    alpha.keys.mkdir()
    for name in ("1", "1.backup"):
        (alpha.keys / name).write_text("00" * 32)
    assert (alpha.data / "keys/signing.key").exists()
    beta = add_node(alpha, tmp_path / "beta", "beta")
    assert [path for path in (beta.data / "keys").rglob("*") if path.is_file()] == [beta.keys / "1"]


def test_an_interrupted_join_can_be_repeated(alpha: Installation, tmp_path: Path) -> None:
    add_node(alpha, tmp_path / "interrupted", "beta")
    with pytest.raises(Conflict, match="node beta already exists"):
        add_node(alpha, tmp_path / "namesake", "beta", "127.0.0.1:7300")
    add_node(alpha, tmp_path / "beta", "beta")
    assert [member.name for member in primary.membership_of(alpha).members] == ["alpha", "beta"]
    assert [device.node for device in RingStore(alpha.ring).draft().devices].count("beta") == 2


def test_a_node_with_another_data_format_cannot_join(alpha: Installation, tmp_path: Path) -> None:
    request = build_join_request(
        Installation(tmp_path / "beta"), "beta", primary.create_token(alpha, NOW_US)
    )
    with pytest.raises(Refused, match="the joining node supports only 1"):
        primary.admit(
            alpha, msgspec.structs.replace(request, data_format=1, newest_format=0), NOW_US
        )
    assert len(primary.membership_of(alpha).members) == 1


def test_key_files_are_private_to_their_owner(alpha: Installation, tmp_path: Path) -> None:
    """The certificate authority's key also stays on the primary node."""
    beta = add_node(alpha, tmp_path / "beta", "beta")
    assert not (beta.identity / AUTHORITY_KEY).exists()
    for path in (alpha.identity / AUTHORITY_KEY, alpha.identity / KEY, beta.identity / KEY):
        assert path.stat().st_mode & 0o077 == 0
    assert beta.identity.stat().st_mode & 0o077 == 0


def test_join_token_is_single_use_and_expires(alpha: Installation, tmp_path: Path) -> None:
    """The stored form of a token cannot be used to join."""
    token = primary.create_token(alpha, NOW_US)
    late = build_join_request(Installation(tmp_path / "late"), "late", token)
    with pytest.raises(Refused, match="too old"):
        primary.admit(alpha, late, NOW_US + TOKEN_S * 1_000_000)
    primary.admit(alpha, build_join_request(Installation(tmp_path / "b"), "beta", token), NOW_US)
    again = build_join_request(Installation(tmp_path / "c"), "gamma", token, "h:1")
    with pytest.raises(Refused, match="used"):
        primary.admit(alpha, again, NOW_US)
    unused = primary.create_token(alpha, NOW_US)
    files = b"".join(path.read_bytes() for path in alpha.identity.iterdir())
    assert build_join_request(Installation(tmp_path / "d"), "d", unused).secret not in files


def test_rejected_node_can_retry_with_the_same_token(alpha: Installation, tmp_path: Path) -> None:
    """A name conflict does not consume the token."""
    token = primary.create_token(alpha, NOW_US)
    with pytest.raises(Conflict, match="node alpha already exists"):
        primary.admit(
            alpha, build_join_request(Installation(tmp_path / "b"), "alpha", token), NOW_US
        )
    primary.admit(alpha, build_join_request(Installation(tmp_path / "b"), "beta", token), NOW_US)


def test_only_the_primary_node_changes_membership(alpha: Installation, tmp_path: Path) -> None:
    """Another node's error names the primary node."""
    beta = add_node(alpha, tmp_path / "beta", "beta")
    for operation in (
        lambda: primary.create_token(beta, NOW_US),
        lambda: primary.remove(beta, "alpha", lost=True),
    ):
        with pytest.raises(Refused, match="use node alpha at tls:127"):
            operation()


def test_single_machine_cloud_has_no_membership_list(tmp_path: Path) -> None:
    """The error explains how to enable clustering."""
    with pytest.raises(Refused, match="--cluster-listen"):
        primary.membership_of(Installation(tmp_path))


def test_node_with_data_can_only_be_removed_as_lost(alpha: Installation, tmp_path: Path) -> None:
    """Otherwise its devices must be drained first.

    A lost node may return until its devices have left the ring.
    """
    from ring.build import build_all

    add_node(alpha, tmp_path / "beta", "beta")
    store = RingStore(alpha.ring)
    for change in build_all(store.draft(), store.current()):
        store.write(change.epoch)
    with pytest.raises(Conflict, match=r"devices 3, 4 of node beta hold data"):
        primary.remove(alpha, "beta", lost=False)
    assert primary.remove(alpha, "beta", lost=True) == [3, 4]
    assert Trust(alpha.identity).admits("beta")
    assert {device.node for device in store.draft().devices} == {"alpha"}
    for change in build_all(store.draft(), store.current()):
        store.write(change.epoch)
    primary.remove(alpha, "beta", lost=True)
    assert primary.membership_of(alpha).removed == ("beta",)
    assert not Trust(alpha.identity).admits("beta")
    assert not store.draft().lost


def test_returning_lost_node_is_restored_to_the_ring(alpha: Installation, tmp_path: Path) -> None:
    """It gets the same devices, other devices are unchanged, and repeating is a no-op."""
    add_node(alpha, tmp_path / "beta", "beta")
    store = RingStore(alpha.ring)
    apply_draft(store)
    before = store.draft()
    primary.remove(alpha, "beta", lost=True)
    role = Role(RealEnv(), alpha, Trust(alpha.identity))
    assert role.stage_returning_devices({"gamma"})
    assert len(store.draft().devices) == 3
    with store.locked():
        # The ring is locked, so this must be retried later.
        assert not role.stage_returning_devices({"beta"})
    for _ in range(2):
        assert role.stage_returning_devices({"beta"})
        assert store.draft() == before


def test_losing_a_majority_requires_accept_loss(alpha: Installation, tmp_path: Path) -> None:
    """Removing the first node succeeds.

    For the second, the operator gets a warning and nothing changes.
    """
    for number, name in enumerate(("beta", "gamma")):
        add_node(alpha, tmp_path / name, name, f"127.0.0.1:{7200 + 100 * number}")
    store = RingStore(alpha.ring)
    apply_draft(store)
    primary.remove(alpha, "beta", lost=True)
    draft, numbers = store.draft(), store.numbers()
    with pytest.raises(Conflict, match=r"have no majority.*--accept-loss"):
        primary.remove(alpha, "gamma", lost=True)
    assert (store.draft(), store.numbers()) == (draft, numbers)
    primary.remove(alpha, "gamma", lost=True, accept_loss=True)
    epoch = store.current()
    assert epoch is not None
    assert (epoch.number, epoch.lost) == (numbers[-1] + 1, {3, 4, 5, 6})
    members = [epoch.index_sets(partition)[0] for partition in range(epoch.part_count)]
    assert {device.node for row in members for device in row} == {"alpha"}


def test_node_about_to_receive_data_cannot_be_removed(alpha: Installation, tmp_path: Path) -> None:
    """The ring change would wait for it forever.

    Once the node is marked lost, the change continues without it.
    """
    add_node(alpha, tmp_path / "beta", "beta")
    store = RingStore(alpha.ring)
    store.write_goal(Goal(store.draft(), 1, 1, 1, 1))
    with pytest.raises(Conflict, match="assigns data to node beta is under way"):
        primary.remove(alpha, "beta", lost=False)
    assert Trust(alpha.identity).admits("beta")
    primary.remove(alpha, "beta", lost=True)
    goal = store.goal()
    assert goal is not None
    assert {device.node for device in goal.draft.devices} == {"alpha"}


def apply_draft(store: RingStore) -> None:
    from ring.build import build_all

    for change in build_all(store.draft(), store.current()):
        store.write(change.epoch)


def test_primary_with_stale_membership_list_rejects_changes(
    alpha: Installation, tmp_path: Path
) -> None:
    """A list derived from the stale one would exclude newer members.

    A newer list from any node is accepted because of its signature.
    """
    old = (alpha.identity / MEMBERSHIP_FILE).read_bytes()
    beta = add_node(alpha, tmp_path / "beta", "beta")
    store = RingStore(alpha.ring)
    apply_draft(store)
    (alpha.identity / MEMBERSHIP_FILE).write_bytes(old)
    with pytest.raises(Refused, match="includes beta, but the list does not"):
        add_node(alpha, tmp_path / "gamma", "gamma", "h:9")
    trust = Trust(alpha.identity)
    accept_membership(trust, store, (beta.identity / MEMBERSHIP_FILE).read_bytes())
    assert trust.admits("beta")
    accept_membership(trust, store, old)
    assert trust.admits("beta")
    add_node(alpha, tmp_path / "gamma2", "gamma", "h:9")


def test_node_without_data_is_removed_immediately(alpha: Installation, tmp_path: Path) -> None:
    """Its devices were only staged. Its name cannot be reused."""
    add_node(alpha, tmp_path / "beta", "beta")
    assert primary.remove(alpha, "beta", lost=False) == [3, 4]
    with pytest.raises(Conflict, match="was removed"):
        add_node(alpha, tmp_path / "beta2", "beta")


def test_node_address_can_be_changed(alpha: Installation, tmp_path: Path) -> None:
    """This creates a new membership list and a ring that moves no data.

    Staged changes are updated too, and the call is idempotent.
    """
    from ring.build import build_all

    add_node(alpha, tmp_path / "beta", "beta")
    store = RingStore(alpha.ring)
    for change in build_all(store.draft(), store.current()):
        store.write(change.epoch)
    before = store.current()
    assert before is not None
    result = primary.readdress(alpha, "beta", "tls:[::1]:9000")
    assert primary.readdress(alpha, "beta", "tls:[::1]:9000") == result
    after = decode_epoch(result.ring, "told")
    assert after.number == before.number + 1
    assert (after.tables, after.since.tolist()) == (before.tables, before.since.tolist())
    addresses = {device.name: device.address for device in after.devices if device.node == "beta"}
    assert addresses == {"beta-d0": "tls:[::1]:7201", "beta-d1": "tls:[::1]:7202"}
    assert store.draft().devices == after.devices
    assert decode_signed(result.roster).roster.member("beta") == Member(
        "beta", "tls:[::1]:9000", 2, 1
    )
    for used_address, used_by in (("127.0.0.1:7100", "another node"), ("[::1]:7202", "a device")):
        with pytest.raises(Conflict, match=used_by):
            primary.readdress(alpha, "beta", f"tls:{used_address}")
    store.write_goal(Goal(store.draft(), 0, after.number, 0, 0))
    with pytest.raises(Conflict, match="being changed"):
        primary.readdress(alpha, "beta", "tls:127.0.0.1:7300")


def test_messages_match_the_documentation() -> None:
    """The numbers and fields in docs/reference/formats/node.md must match the code."""
    text = (Path(__file__).parents[4] / "docs" / "reference" / "formats" / "node.md").read_text()
    rows = re.findall(r"^\| ([A-Z_]+) \| (\d+) \|.*\| (.*) \| (.*) \|$", text, re.MULTILINE)
    assert {name: int(number) for name, number, _, _ in rows} == {
        name: getattr(wire, name)
        for name in (
            "STATUS",
            "EPOCH",
            "MEMBERSHIP",
            "TOKEN",
            "REPAIR",
            "READDRESS",
            "KEYS",
            "FORMATS",
            "AUTHORITY",
            "JOIN",
            "PUSH_MEMBERSHIP",
            "DATABASE_INSPECT",
            "DATABASE_HEALTH",
            "DATABASE_ENROLL",
            "DATABASE_STEP",
            "AUTHORITY_KEY",
            "REMOVE_NODE",
            "ROTATE_KEYS",
            "REPORT",
            "READ_SETTINGS",
            "WRITE_SETTINGS",
            "BACKUP_STATUS",
            "PROTECTIONS",
        )
    }
    documented_fields = {name: (body, reply) for name, _, body, reply in rows}
    counts = [
        text.count(",") + 1 for text in (*documented_fields["JOIN"], documented_fields["STATUS"][1])
    ]
    kinds = (wire.JoinRequest, wire.JoinResponse, wire.NodeStatus)
    assert counts[:2] == [len(kind.__struct_fields__) for kind in kinds[:2]]
    assert ", ".join(wire.NodeStatus.__struct_fields__) in documented_fields["STATUS"][1]


def test_markers_of_devices_that_left_the_ring_are_deleted(alpha: Installation) -> None:
    """This allows their numbers and directories to be reused."""
    alpha.known.mkdir()
    for number in (0, 7, 12):
        (alpha.known / f"device-{number}").write_text("{}")
        (alpha.known / f"device-{number}.opened").write_text("7 1 900")
    epoch = RingStore(alpha.ring).current()
    assert epoch is not None
    release_removed_devices(alpha, epoch)
    assert sorted(path.name for path in alpha.known.iterdir()) == ["device-0", "device-0.opened"]


def test_goal_set_while_the_previous_one_completes_is_kept(alpha: Installation) -> None:
    """The process that sets a goal holds the ring lock until the goal is written."""
    store = RingStore(alpha.ring)
    files = RingFiles(RealEnv(), alpha)
    store.write_goal(Goal(store.draft(), 0, 1, 1, 1))
    with store.locked(), pytest.raises(Conflict):
        asyncio.run(files.next_epoch())
    assert store.goal() is not None
    assert asyncio.run(files.next_epoch()) is None
    assert store.goal() is None


def test_membership_list_not_signed_by_the_primary_is_rejected(
    alpha: Installation, tmp_path: Path
) -> None:
    """This covers a modified list and one signed by another cloud's primary node."""
    pem = primary.authority_pem(alpha.identity)
    data = (alpha.identity / MEMBERSHIP_FILE).read_bytes()
    assert certificate_authority.verify(pem, data).roster == primary.membership_of(alpha)
    signed = decode_signed(data)
    evil = signed.roster.with_member(Member("evil", "tls:h:1", 1, 1))
    with pytest.raises(Corrupt, match="not signed"):
        certificate_authority.verify(pem, encode_signed(signed._replace(roster=evil)))
    other = create_primary(tmp_path / "other")
    with pytest.raises(Corrupt, match="not signed"):
        certificate_authority.verify(pem, (other.identity / MEMBERSHIP_FILE).read_bytes())


def test_invalid_public_key_gets_no_certificate(alpha: Installation) -> None:
    """The join request is untrusted input."""
    for pem in (b"", b"junk", primary.authority_pem(alpha.identity)):
        with pytest.raises(Refused, match="key"):
            certificate_authority.issue(alpha.identity, "x", pem)


def test_restored_data_directory_recovers_ring_and_members_from_devices(
    alpha: Installation, tmp_path: Path
) -> None:
    """The old copy has only the first ring and no other members.

    The newest of both are restored before the daemons start.
    """
    store = RingStore(alpha.ring)
    epoch = store.current()
    assert epoch is not None
    for device in epoch.devices:
        identity = DeviceIdentity(device.id, device.name, alpha.config().installation, 10, 1)
        path = alpha.data / device.path
        path.mkdir(parents=True)
        (path / "device.json").write_bytes(msgspec.json.encode(identity))
    shutil.copytree(alpha.ring, tmp_path / "ring")
    old = (alpha.identity / MEMBERSHIP_FILE).read_bytes()
    add_node(alpha, tmp_path / "beta", "beta")
    apply_draft(store)
    newest = store.current()
    assert newest is not None
    device_cluster_record.copy_membership_to_devices(
        alpha, (alpha.identity / MEMBERSHIP_FILE).read_bytes()
    )
    device_cluster_record.copy_membership_to_devices(alpha, old)
    (alpha.data / newest.devices[0].path / "ring").write_bytes(encode_epoch(newest))
    (alpha.data / newest.devices[1].path / "ring").write_bytes(b"damaged")
    expected_draft = store.draft()
    shutil.rmtree(alpha.ring)
    shutil.copytree(tmp_path / "ring", alpha.ring)
    (alpha.identity / MEMBERSHIP_FILE).write_bytes(old)
    device_cluster_record.adopt_newer(alpha)
    assert store.numbers()[-1] == newest.number
    assert store.draft() == expected_draft
    assert Trust(alpha.identity).admits("beta")
    shutil.rmtree(alpha.identity)
    with pytest.raises(Refused, match="cluster with beta: restore a newer backup"):
        device_cluster_record.adopt_newer(alpha)
