"""Primary node operations: create the authority, and admit and remove nodes.

Every change to the membership list is made in one checkout with the staged ring, so that changes
cannot interleave. With high availability, any controller node performs these operations.
"""

from __future__ import annotations

import secrets
from collections import Counter
from collections.abc import Collection
from pathlib import Path

import msgspec

from core.errors import Conflict, Refused
from core.format_record import read_formats
from core.installation import Config, Installation, identity_url
from core.rpc.membership import Member, Membership, decode_signed, encode_signed
from core.rpc.mtls import AUTHORITY, MEMBERSHIP_FILE
from core.shared_format import Release, check_release
from ring.draft import Draft
from ring.epoch import Epoch
from ring.file import encode_epoch
from ring.local import devices_of
from ring.new_devices import new_devices
from ringstack.noded import certificate_authority, join_token
from ringstack.noded.cluster_state.checkout import change, has_controllers, retried
from ringstack.noded.cluster_state.settings.items import SHARED_FORMAT as SETTINGS_FORMAT
from ringstack.noded.controllers import require_signer
from ringstack.noded.shared_keys import KINDS
from ringstack.noded.wire import JoinRequest, JoinResponse, Readdressed

TOKEN_S = 3600


def create_cluster(installation: Installation, config: Config) -> None:
    """Create a one-node cluster with this node as its primary node.

    If the cluster already exists, only update this node's address in the membership list. The
    address is `config.cluster_listen`, which must be set.
    """
    directory, address = installation.identity, f"tls:{config.cluster_listen}"
    if (directory / MEMBERSHIP_FILE).exists():
        old = membership_of(installation)
        if all(listed.address != address for listed in old.members):
            signed = certificate_authority.sign(directory, old.with_address(config.node, address))
            certificate_authority.store_membership(directory, signed)
        return
    certificate_authority.create_authority(directory, config.installation)
    public = certificate_authority.ensure_node_key(directory)
    certificate = certificate_authority.issue(directory, config.node, public)
    certificate_authority.store_certificate(
        directory, certificate, (directory / AUTHORITY).read_bytes()
    )
    member = Member(config.node, address, config.zone, config.ring_region)
    membership = Membership(1, config.node, ()).with_member(member)
    certificate_authority.store_membership(
        directory, certificate_authority.sign(directory, membership)
    )


def rename_primary(installation: Installation, config: Config) -> None:
    """Apply a new node name and zone to the only node of a cluster.

    Reissue the node's certificate and replace its entry in the membership list. The operation is
    idempotent.
    """
    directory, old = installation.identity, membership_of(installation)
    (listed,) = old.members
    certificate = certificate_authority.issue(
        directory, config.node, certificate_authority.ensure_node_key(directory)
    )
    certificate_authority.store_certificate(directory, certificate, authority_pem(directory))
    member = Member(config.node, listed.address, config.zone, listed.ring_region)
    membership = Membership(old.version + 1, config.node, (member,), old.removed)
    certificate_authority.store_membership(
        directory, certificate_authority.sign(directory, membership)
    )


@retried
def create_token(installation: Installation, now_us: int, valid_s: int = TOKEN_S) -> str:
    """Create a join token for one machine.

    Raises:
        Refused: High availability is off, and this is not the primary node.
        Unavailable: The database failed.
    """
    directory = installation.identity
    if not has_controllers(installation):
        require_primary(installation)
    secret = secrets.token_bytes(join_token.SECRET_BYTES)
    until_us = now_us + valid_s * 1_000_000
    with change(installation) as state:
        join_token.store(state.identity, secret, until_us=until_us, now_us=now_us)
    return join_token.encode_token(
        certificate_authority.fingerprint(authority_pem(directory)), secret
    )


def authority_pem(directory: Path) -> bytes:
    """Return the authority's certificate as PEM."""
    return (directory / AUTHORITY).read_bytes()


def membership_of(installation: Installation) -> Membership:
    """Return this node's membership list, or raise Refused if it is in no cluster."""
    try:
        return decode_signed((installation.identity / MEMBERSHIP_FILE).read_bytes()).roster
    except FileNotFoundError:
        raise Refused(
            "NoCluster",
            "this is a single-node cloud: run `ringstack up --cluster-listen` to enable clustering",
        ) from None


def require_primary(installation: Installation) -> None:
    """Raise Refused unless this is the primary node or a controller with the CA key."""
    require_signer(installation, membership_of(installation))


def require_newest(membership: Membership, epoch: Epoch | None) -> None:
    """Raise Refused if the ring has nodes that the membership list lacks.

    A change would then overwrite a newer list. This happens briefly after a restore from an older
    copy, until another node pushes its list.
    """
    listed = {member.name for member in membership.members} | set(membership.removed)
    unlisted = sorted({device.node for device in epoch.devices} - listed) if epoch else []
    if unlisted:
        raise Refused(
            "OldList",
            "this node's membership list is out of date: the ring includes "
            f"{', '.join(unlisted)}, but the list does not. Wait until one of those nodes "
            "sends the newer list",
        )


@retried
def admit(installation: Installation, request: JoinRequest, now_us: int) -> JoinResponse:
    """Add a joining node to the cluster, and return its certificate and the cluster state.

    Issue the node's certificate, add the node to the membership list and stage its devices in the
    draft ring. The join token is checked and consumed in one checkout, so only one of several
    concurrent requests with that token succeeds.

    Raises:
        Refused: The token, key or data format is invalid, or this node cannot admit others.
        Conflict: The node conflicts with an existing one.
        Corrupt: A local file is damaged.
    """
    require_primary(installation)
    with change(installation) as state:
        directory, store = installation.identity, state.rings
        join_token.check(state.identity, request.secret, now_us)
        formats = read_formats(installation)
        release = Release("", request.data_format, max(request.data_format, request.newest_format))
        check_release(formats, release, "the joining node")
        config = installation.config()
        if config.database and (names := sorted(set(request.without) - set(config.without))):
            text = "nodes that share a database must run the same services"
            raise Refused("OtherServices", f"{text}: omit --without {names[0]}")
        _check_protections(config, formats.active, request)
        epoch = store.current()
        if epoch is None:
            raise Refused("NoRing", "the primary node has no ring yet")
        membership = state.membership()
        require_signer(installation, membership)
        require_newest(membership, epoch)
        keys = key_files(installation)
        if not is_repeated_join(membership, epoch, request.member):
            membership = membership.with_member(request.member)
        certificate = certificate_authority.issue(
            directory, request.member.name, request.public_key
        )
        draft = with_devices(store.draft(), epoch, request)
        signed = certificate_authority.sign(directory, membership)
        # Consume the token first. After a crash here, it is lost and cannot admit a second machine.
        join_token.use(state.identity, request.secret)
        store.write_draft(draft)
        certificate_authority.store_membership(state.identity, signed)
    return JoinResponse(
        certificate,
        encode_signed(signed),
        encode_epoch(epoch),
        config.installation,
        config.region,
        config.domains,
        config.database,
        msgspec.json.encode(installation.secrets()),
        keys,
        identity_url(config),
        formats.active,
        config.without,
        formats.promised,
        https_certificate=(
            config.certificate.removeprefix(f"{installation.data}/")
            if installation.has_operator_certificate(config)
            else ""
        ),
    )


def _check_protections(config: Config, active_format: int, request: JoinRequest) -> None:
    """Raise Refused if the joining node would protect data less than this node does."""
    if request.plain_links and not config.plain_links:
        text = "this cloud encrypts the traffic between its nodes: omit --plain-links"
        raise Refused("PlainLinks", text)
    if active_format < SETTINGS_FORMAT and (config.certificate or config.encrypt_objects):
        raise Refused(
            "OlderDataFormat",
            "a new node would not inherit `tls` and `encrypt_objects` during this upgrade: first "
            "upgrade all nodes (see `ringstack upgrade status`)",
        )


def is_repeated_join(membership: Membership, epoch: Epoch, member: Member) -> bool:
    """Return True if an earlier join listed this node, but never gave it a device in the ring.

    A join can fail on the new machine after the primary has listed it. The operator may then
    repeat the command with a new token. Name, address and zone must all be the same, so that a
    different machine with the same host name cannot replace a working node.
    """
    is_listed = membership.member(member.name) == member
    is_signer = member.name in {membership.keeper, *membership.controllers}
    return is_listed and not is_signer and not devices_of(epoch.devices, member.name)


def key_files(installation: Installation) -> dict[str, bytes]:
    """Return the keys that all nodes share, by path relative to DATA/keys (`KIND/NUMBER`).

    Other files in that directory, such as the node's private signing key, stay on this node.
    """
    root = installation.data / "keys"
    return {
        f"{kind}/{path.name}": path.read_bytes()
        for kind in KINDS
        for path in sorted((root / kind).glob("*"))
        if path.name.isdecimal()
    }


def with_devices(draft: Draft, epoch: Epoch, request: JoinRequest) -> Draft:
    """Return the draft ring with a joining node's devices added.

    Devices that an earlier join attempt of the same node left in the draft are replaced.
    """
    member = request.member
    if devices_of(epoch.devices, member.name):
        raise Conflict("NodeHasDevices", f"the ring already has devices for node {member.name}")
    for device in devices_of(draft.devices, member.name):
        draft = draft.without_device(device.id)
    used_ids = [device.id for device in (*draft.devices, *draft.lost, *epoch.devices)]
    listen = member.address.removeprefix("tls:")
    for device in new_devices(
        request.devices,
        node=member.name,
        zone=member.zone,
        region=member.ring_region,
        listen=("tcp:" if request.plain_links else "tls:") + listen,
        objectd_count=request.objectd_count,
        first_id=1 + max(used_ids, default=-1),
    ):
        draft = draft.with_device(device)
    return draft


@retried
def readdress(installation: Installation, name: str, address: str) -> Readdressed:
    """Change a node's address (`tls:HOST:PORT`) without moving any data.

    Its devices keep their port numbers. The operation is idempotent.

    Raises:
        Refused: This is not the primary node, or its list is outdated.
        NotFound: The node is unknown.
        Conflict: A ring change is in progress, or the address is in use.
    """
    require_primary(installation)
    with change(installation) as state:
        directory, store = installation.identity, state.rings
        epoch, draft, membership = store.current(), store.draft(), state.membership()
        require_signer(installation, membership)
        require_newest(membership, epoch)
        if epoch is None or epoch.joint or store.goal() is not None:
            raise Conflict(
                "RingChanges",
                "the ring is being changed: wait for the change to finish (`ringstack ring "
                "status`), or abort it (`ringstack ring abort`)",
            )
        member = membership.member(name)
        if member is not None and member.address != address:
            signed = certificate_authority.sign(directory, membership.with_address(name, address))

            all_devices = [*draft.devices, *draft.lost, *epoch.devices]
            new_addresses = {
                device.id: with_host_of(device.address, address)
                for device in all_devices
                if device.node == name
            }
            if address.partition(":")[2] in {
                device_address.partition(":")[2] for device_address in new_addresses.values()
            }:
                raise Conflict("AddressTaken", f"a device of node {name} is served at {address}")
            store.write_draft(draft.readdressed(new_addresses))
            epoch = epoch.readdressed(new_addresses)
            store.publish(epoch)
            # Store the list last, so that a retry after a crash repeats all the steps.
            certificate_authority.store_membership(state.identity, signed)
        return Readdressed((state.identity / MEMBERSHIP_FILE).read_bytes(), encode_epoch(epoch))


def with_host_of(address: str, node: str) -> str:
    """Return `address` with its host replaced by the host of `node`."""
    host = node.partition(":")[2].rpartition(":")[0]
    return f"{address.partition(':')[0]}:{host}:{address.rpartition(':')[2]}"


def check_removable(membership: Membership, name: str, *, lost: bool) -> None:
    """Raise NotFound for an unknown node, and Refused for one that must stay in the cluster.

    The devices of a lost controller can leave the ring before the controller is replaced.
    """
    if not (lost and name in membership.controllers):
        membership.without(name)


@retried
def remove(
    installation: Installation,
    name: str,
    *,
    lost: bool,
    accept_loss: bool = False,
    doubtful: Collection[int] = (),
) -> list[int]:
    """Remove a node permanently and return the IDs of the devices staged for removal.

    Args:
        installation: The data directory of the primary node or a controller.
        name: The node to remove.
        lost: Allow the removal although the node's devices hold data. Such a node stays on the
            membership list, and its devices are staged again if it returns intact. A controller
            also stays on the list.
        accept_loss: Proceed even if some partitions have no majority without the lost devices.
            The remaining devices then decide alone, and the newest records may be lost.
        doubtful: IDs of devices that are still resynchronising. They do not count towards a
            majority.

    Raises:
        Refused: This is not the primary node, its list is outdated, or the removal is not allowed.
        NotFound: The node is unknown.
        Conflict: The node holds data or is about to receive data, or a majority would be lost.
    """
    require_primary(installation)
    with change(installation) as state:
        store = state.rings
        epoch, draft, membership = store.current(), store.draft(), state.membership()
        require_signer(installation, membership)
        require_newest(membership, epoch)
        check_removable(membership, name, lost=lost)
        holding = () if epoch is None else devices_with_data(epoch, name)
        goal = store.goal()
        incoming_devices = devices_of(goal.draft.devices, name) if goal is not None else ()
        if incoming_devices and not (holding or lost):
            raise Conflict(
                "NodeGetsData",
                f"a ring change that assigns data to node {name} is under way: remove its "
                "devices and apply the change, or abort it (`ringstack ring abort`)",
            )
        if holding and not lost:
            raise Conflict(
                "NodeHoldsData",
                f"devices {', '.join(map(str, holding))} of node {name} hold data: drain them "
                "first (`ringstack ring remove` and `apply`), or use --lost if the node is "
                "permanently lost",
            )
        staged = [device.id for device in devices_of(draft.devices, name)]
        draft = draft.without_node(name, lost=bool(holding))
        if holding:
            assert epoch is not None
            nodes = {name, *(device.node for device in draft.lost)}
            lost_ids = {device.id for device in epoch.devices if device.node in nodes}
            store.declare_lost(
                lost_ids, ", ".join(sorted(nodes)), doubtful=doubtful, accept_loss=accept_loss
            )
        store.write_draft(draft)
        # Stop the ring change in progress from waiting for this node.
        if goal is not None and incoming_devices:
            store.write_goal(
                msgspec.structs.replace(goal, draft=goal.draft.without_node(name, lost=False))
            )
        if not holding and name not in membership.controllers:
            signed = certificate_authority.sign(installation.identity, membership.without(name))
            certificate_authority.store_membership(state.identity, signed)
    return staged


def devices_with_data(epoch: Epoch, name: str) -> tuple[int, ...]:
    """Return the IDs of a node's devices that hold any partition."""
    used: Counter[int] = Counter()
    for table in epoch.tables.values():
        used.update(table)
    # Data that has just been moved may still be on its source device.
    for sources in epoch.sources.values():
        used.update(sources.positions)
    return tuple(
        device.id
        for position, device in enumerate(epoch.devices)
        if device.node == name and used[position]
    )
