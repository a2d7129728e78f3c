"""What only the keeper does: make the cluster's authority, let machines in, put nodes out.

The keeper is the node that made the cloud. Every change of the list of nodes is made under the ring's
lock, next to the wanted state of the ring, so that two of them cannot cross.
"""

from __future__ import annotations

import secrets
from collections import Counter
from collections.abc import Collection
from pathlib import Path

import msgspec

from core.data_format import DATA_FORMAT, describe_mismatch
from core.errors import Conflict, Refused
from core.installation import Config, Installation, identity_url
from core.rpc.membership import Member, Membership, decode_signed, encode_signed
from core.rpc.mtls import AUTHORITY, ROSTER
from noded import certificate_authority, join_token
from noded.shared_keys import KINDS
from noded.wire import JoinRequest, JoinResponse, Readdressed
from ring.draft import Draft
from ring.epoch import Epoch
from ring.file import encode_epoch
from ring.local import devices_of
from ring.new_devices import new_devices
from ring.store import RingStore

TOKEN_S = 3600


def found(installation: Installation, config: Config) -> None:
    """Make this node the keeper of a cluster of one, listed at the address that it has now. Needs `cluster_listen`."""
    directory, address = installation.identity, f"tls:{config.cluster_listen}"
    if (directory / ROSTER).exists():
        old = roster_of(installation)
        if all(one.address != address for one in old.members):
            signed = certificate_authority.sign(directory, old.with_address(config.node, address))
            certificate_authority.store_roster(directory, signed)
        return
    certificate_authority.make_authority(directory, config.installation)
    public = certificate_authority.make_key(directory)
    certificate = certificate_authority.issue(directory, config.node, public)
    certificate_authority.store_certificate(
        directory, certificate, (directory / AUTHORITY).read_bytes()
    )
    member = Member(config.node, address, config.zone, config.ring_region)
    roster = Membership(1, config.node, ()).with_member(member)
    certificate_authority.store_roster(directory, certificate_authority.sign(directory, roster))


def take_name(installation: Installation, config: Config) -> None:
    """Have a keeper that is alone certified and listed with the name and the zone of these settings. May be repeated."""
    directory, old = installation.identity, roster_of(installation)
    (listed,) = old.members
    certificate = certificate_authority.issue(
        directory, config.node, certificate_authority.make_key(directory)
    )
    certificate_authority.store_certificate(directory, certificate, authority_pem(directory))
    member = Member(config.node, listed.address, config.zone, listed.ring_region)
    roster = Membership(old.version + 1, config.node, (member,), old.removed)
    certificate_authority.store_roster(directory, certificate_authority.sign(directory, roster))


def make_token(installation: Installation, now_us: int, valid_s: int = TOKEN_S) -> str:
    """A token for one machine. Raises Refused on a node that is not the keeper."""
    directory = installation.identity
    require_keeper(installation)
    secret = secrets.token_bytes(join_token.SECRET_BYTES)
    with RingStore(installation.ring).locked():
        join_token.keep(directory, secret, until_us=now_us + valid_s * 1_000_000, now_us=now_us)
    return join_token.encode_token(
        certificate_authority.fingerprint(authority_pem(directory)), secret
    )


def authority_pem(directory: Path) -> bytes:
    """The authority's certificate."""
    return (directory / AUTHORITY).read_bytes()


def roster_of(installation: Installation) -> Membership:
    """The newest list on this node. Raises Refused before the node belongs to a cluster."""
    try:
        return decode_signed((installation.identity / ROSTER).read_bytes()).roster
    except FileNotFoundError:
        raise Refused(
            "NoCluster", "this cloud lives on one machine: `ringstack up --cluster-listen` opens it"
        ) from None


def require_keeper(installation: Installation) -> None:
    """Raises Refused naming the keeper when this is another node."""
    roster = roster_of(installation)
    if installation.config().node != roster.keeper:
        member = roster.member(roster.keeper)
        where = "" if member is None else f" at {member.address}"
        raise Refused("NotKeeper", f"this is the keeper's work: ask node {roster.keeper}{where}")


def require_newest(roster: Membership, epoch: Epoch | None) -> None:
    """Raises Refused when the ring names nodes that the list does not know: a newer list would be overwritten.

    So it is for a moment after this node was put back to an older copy; the others tell it theirs.
    """
    known = {member.name for member in roster.members} | set(roster.removed)
    strangers = sorted({one.node for one in epoch.devices} - known) if epoch else []
    if strangers:
        raise Refused(
            "OldList",
            f"this node's list of nodes lacks {', '.join(strangers)}, which the ring names: it is an older copy. "
            "Wait until one of them has told the newer one",
        )


def admit(installation: Installation, application: JoinRequest, now_us: int) -> JoinResponse:
    """Let a machine in: certificate, list, devices staged. Raises Refused, Conflict, Corrupt.

    The token is looked at and used up under the ring's lock: of many that come with it, one gets in.
    """
    require_keeper(installation)
    directory, store = installation.identity, RingStore(installation.ring)
    with store.locked():
        join_token.check(directory, application.secret, now_us)
        if application.data_format != DATA_FORMAT:
            text = describe_mismatch("the joining node", application.data_format)
            raise Refused("OtherDataFormat", text)
        epoch = store.current()
        if epoch is None:
            raise Refused("NoRing", "the keeper has no ring yet")
        roster = roster_of(installation)
        require_newest(roster, epoch)
        keys = key_files(installation)
        if not is_repeated_join(roster, epoch, application.member):
            roster = roster.with_member(application.member)
        certificate = certificate_authority.issue(
            directory, application.member.name, application.public_key
        )
        draft = with_devices(store.draft(), epoch, application)
        signed = certificate_authority.sign(directory, roster)
        # before anything lets it in: should we die here, the token is lost and not good for another machine
        join_token.use(directory, application.secret)
        store.write_draft(draft)
        certificate_authority.store_roster(directory, signed)
    config = installation.config()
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
        DATA_FORMAT,
    )


def is_repeated_join(roster: Membership, epoch: Epoch, member: Member) -> bool:
    """Return True if an earlier join listed this node, but never gave it a device in the ring.

    A join can fail on the new machine after the first node has listed it. The operator may then
    repeat the command with a new token. Name, address and zone must all be the same, so that a
    different machine with the same host name cannot replace a working node.
    """
    is_listed = roster.member(member.name) == member and member.name != roster.keeper
    return is_listed and not devices_of(epoch.devices, member.name)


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


def with_devices(draft: Draft, epoch: Epoch, application: JoinRequest) -> Draft:
    """The wanted ring with a new node's devices; what an earlier try left of them is replaced."""
    member = application.member
    if devices_of(epoch.devices, member.name):
        raise Conflict("NodeHasDevices", f"the ring has devices of a node {member.name} already")
    for device in devices_of(draft.devices, member.name):
        draft = draft.without_device(device.id)
    taken = [device.id for device in (*draft.devices, *draft.lost, *epoch.devices)]
    listen = member.address.removeprefix("tls:")
    for device in new_devices(
        application.devices,
        node=member.name,
        zone=member.zone,
        region=member.ring_region,
        listen=("tcp:" if application.plain_links else "tls:") + listen,
        objectd_count=application.objectd_count,
        first_id=1 + max(taken, default=-1),
    ):
        draft = draft.with_device(device)
    return draft


def readdress(installation: Installation, name: str, address: str) -> Readdressed:
    """Have everybody reach a node at another address (`tls:HOST:PORT`) from now on; nothing moves. May be repeated.

    Its devices keep their ports. Raises Refused, NotFound, and Conflict while the ring changes.
    """
    require_keeper(installation)
    directory, store = installation.identity, RingStore(installation.ring)
    with store.locked():
        epoch, draft, roster = store.current(), store.draft(), roster_of(installation)
        require_newest(roster, epoch)
        if epoch is None or epoch.joint or store.goal() is not None:
            raise Conflict(
                "RingChanges",
                "the ring is being changed: wait for the end (`ringstack ring status`), or turn back (`ringstack ring abort`)",
            )
        known = roster.member(name)
        if known is not None and known.address != address:
            signed = certificate_authority.sign(directory, roster.with_address(name, address))

            held = [*draft.devices, *draft.lost, *epoch.devices]
            moved = {one.id: beside(one.address, address) for one in held if one.node == name}
            if address.partition(":")[2] in {one.partition(":")[2] for one in moved.values()}:
                raise Conflict("AddressTaken", f"a device of node {name} is served at {address}")
            store.write_draft(draft.readdressed(moved))
            epoch = epoch.readdressed(moved)
            store.publish(epoch)
            certificate_authority.store_roster(
                directory, signed
            )  # last: until then all this is done again
    return Readdressed((directory / ROSTER).read_bytes(), encode_epoch(epoch))


def beside(address: str, node: str) -> str:
    """An address with its own port on the host of another. Pure."""
    host = node.partition(":")[2].rpartition(":")[0]
    return f"{address.partition(':')[0]}:{host}:{address.rpartition(':')[2]}"


def remove(
    installation: Installation,
    name: str,
    *,
    lost: bool,
    accept_loss: bool = False,
    doubtful: Collection[int] = (),
) -> list[int]:
    """Put a node out for good; returns the devices whose removal from the ring was staged.

    While its devices hold data only a lost one may go. It stays on the list: should it come back whole, its devices
    are staged again. `accept_loss`: where the others have no majority without it, they go on alone at once. `doubtful` devices
    have to learn from others before they take part in decisions.
    Raises Refused, NotFound, Conflict.
    """
    require_keeper(installation)
    store = RingStore(installation.ring)
    with store.locked():
        epoch, draft = store.current(), store.draft()
        roster = roster_of(installation)
        require_newest(roster, epoch)
        without = roster.without(name)
        holding = () if epoch is None else holders(epoch, name)
        goal = store.goal()
        coming = devices_of(goal.draft.devices, name) if goal is not None else ()
        if coming and not (holding or lost):
            raise Conflict(
                "NodeGetsData",
                f"a change of the ring is under way that gives data to node {name}: remove its devices and apply that, "
                "or turn back (`ringstack ring abort`)",
            )
        if holding and not lost:
            raise Conflict(
                "NodeHoldsData",
                f"devices {', '.join(map(str, holding))} of node {name} hold data: empty them first "
                f"(`ringstack ring remove` and `apply`), or say --lost if the node is gone for good",
            )
        staged = [device.id for device in devices_of(draft.devices, name)]
        draft = draft.without_node(name, lost=bool(holding))
        if holding:
            assert epoch is not None
            nodes = {name, *(device.node for device in draft.lost)}
            gone = {device.id for device in epoch.devices if device.node in nodes}
            store.go_on_without(
                gone, ", ".join(sorted(nodes)), doubtful=doubtful, accept_loss=accept_loss
            )
        store.write_draft(draft)
        if goal is not None and coming:  # nobody waits for it any more
            store.write_goal(
                msgspec.structs.replace(goal, draft=goal.draft.without_node(name, lost=False))
            )
        if not holding:
            signed = certificate_authority.sign(installation.identity, without)
            certificate_authority.store_roster(installation.identity, signed)
    return staged


def holders(epoch: Epoch, name: str) -> tuple[int, ...]:
    """Devices of a node that any partition lives on."""
    used: Counter[int] = Counter()
    for table in epoch.tables.values():
        used.update(table)
    for moved in epoch.sources.values():  # what has just moved away may still be there
        used.update(moved.positions)
    return tuple(
        device.id
        for position, device in enumerate(epoch.devices)
        if device.node == name and used[position]
    )
