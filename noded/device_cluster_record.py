"""What a machine's devices have with them of the cluster, for the day when its data directory is put back from an older copy.

Each device keeps the ring that it has followed (`objectd.state`), and beside it the signed list of nodes. Before the daemons start, what the
devices know better is taken from them: so the machine neither looks for nodes that are no more nor refuses those that it has forgotten.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from pathlib import Path

import msgspec

from core.errors import Conflict, Corrupt, Refused, RingstackError
from core.installation import IDENTITY, Installation
from core.real import write_durably
from core.rpc.membership import decode_signed
from core.rpc.mtls import ROSTER, Trust
from ring.device import Device
from ring.file import decode_epoch
from ring.local import devices_of
from ring.store import RingStore

log = logging.getLogger("ringstack.noded")

EVERY_S = 1.0
RING = "ring"  # of `objectd.state`, whose modules are not needed for it


class _Identity(msgspec.Struct):
    device: int
    installation: str


def device_paths(installation: Installation) -> list[Path]:
    """Directories of this machine's devices that are there, and are those of this cloud."""
    config = installation.config()
    epoch = RingStore(installation.ring).current()
    found = []
    for device in devices_of(epoch.devices, config.node) if epoch else ():
        path = installation.device_path(device.path)
        try:
            identity = msgspec.json.decode((path / IDENTITY).read_bytes(), type=_Identity)
        except (OSError, msgspec.MsgspecError):
            continue
        if (identity.device, identity.installation) == (device.id, config.installation):
            found.append(path)
    return found


def known_later(installation: Installation) -> Device | None:
    """One of this machine's devices as the newest ring on them has it, when this directory is older than that ring."""
    ours = RingStore(installation.ring).current()
    if ours is None:
        return None
    own = {(one.id, one.path) for one in devices_of(ours.devices, installation.config().node)}
    newest = ours
    for path in device_paths(installation):
        with contextlib.suppress(Corrupt, OSError):  # `take_newer` says so
            ring = decode_epoch((path / RING).read_bytes(), f"the ring on {path}")
            newest = ring if ring.number > newest.number else newest
    known = (one for one in newest.devices if (one.id, one.path) in own)
    return None if newest is ours else next(known, None)


def older_than(installation: Installation, known: Device) -> str:
    """What to do with a directory that is older than the ring on its devices."""
    return (
        f"{installation.data} is older than the ring on its devices, where this machine is {known.node}: "
        f"start it so (`ringstack up --name {known.node} --zone {known.zone}`), or put back a later copy"
    )


def take_newer(installation: Installation) -> None:
    """Take the newest ring and list of nodes that the devices have. What cannot be read is passed over: others may tell it.

    Raises Refused when this directory is from before the cluster: without the authority's key nobody could be believed. So it does when it
    is from before the machine took another name.
    """
    store, trust = RingStore(installation.ring), Trust(installation.identity)
    node, known = installation.config().node, known_later(installation)
    if known is not None and known.node != node:
        raise Refused("OlderThanName", older_than(installation, known))
    for path in device_paths(installation):
        try:
            if (path / RING).exists():
                ring = decode_epoch((path / RING).read_bytes(), f"the ring on {path}")
                nodes = {device.node for device in ring.devices}
                others, is_newer = (
                    sorted(nodes - {node}),
                    ring.number > max(store.numbers(), default=0),
                )
                # an older ring of one node may have this one's former name
                if others and not trust.exists and (is_newer or len(nodes) > 1):
                    raise Refused(
                        "OlderThanCluster",
                        f"{installation.data} is a copy from before other machines joined, and the devices here belong to a "
                        f"cluster with {', '.join(others)}: put back a later copy, which has a directory `identity`",
                    )
                if is_newer:
                    log.warning("%s knows ring %d, which is newer than ours", path, ring.number)
                    store.keep(ring)
            if trust.exists and (path / ROSTER).exists():
                signed = (path / ROSTER).read_bytes()
                if decode_signed(signed).roster.version > trust.roster().version:
                    from noded.gossip import take_roster  # much to load, for a rare day

                    take_roster(trust, store, signed)
        except (Corrupt, Conflict, OSError) as error:
            log.warning("%s tells nothing of the cluster: %s", path, error)


def give(installation: Installation, data: bytes) -> None:
    """Leave the list of nodes with every device that has an older one, or none."""
    version = decode_signed(data).roster.version
    for path in device_paths(installation):
        target = path / ROSTER
        try:
            if not target.exists() or decode_signed(target.read_bytes()).roster.version < version:
                write_durably(target, data)
        except (RingstackError, OSError) as error:
            log.warning("%s does not keep the list of nodes: %s", path, error)


async def give_for_ever(installation: Installation, trust: Trust) -> None:
    """Whenever the list or the ring has changed."""
    given: tuple[int, int] | None = None
    while True:
        rings = RingStore(installation.ring).numbers()
        now = (trust.roster().version, max(rings, default=0))
        if now != given:
            data = (trust.directory / ROSTER).read_bytes()
            await asyncio.to_thread(give, installation, data)
            given = now
        await asyncio.sleep(EVERY_S)
