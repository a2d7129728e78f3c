"""Copies of cluster state on devices, used after a data directory is restored.

Each device stores the ring that it last followed (`objectd.state`) and the signed membership list.
Before the daemons start, any newer state is taken from the devices. A machine restored from an
older copy therefore neither contacts removed nodes nor rejects nodes that joined later.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from pathlib import Path

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Conflict, Corrupt, Refused, RingstackError
from core.installation import IDENTITY, Installation
from core.real import write_durably
from core.rpc.membership import decode_signed
from core.rpc.mtls import MEMBERSHIP_FILE, Trust
from ring.device import Device
from ring.file import decode_epoch
from ring.local import devices_of
from ring.store import RingStore

log = logging.getLogger("ringstack.noded")

EVERY_S = 1.0
RING = "ring"  # File name from `objectd.state`, repeated here to avoid importing it.


class _Identity(msgspec.Struct):
    device: int
    installation: str


def device_paths(installation: Installation) -> list[Path]:
    """Return the directories of this machine's devices that exist and match this cloud."""
    config = installation.config()
    epoch = RingStore(installation.ring).current()
    paths = []
    for device in devices_of(epoch.devices, config.node) if epoch else ():
        path = installation.device_path(device.path)
        try:
            identity = msgspec.json.decode((path / IDENTITY).read_bytes(), type=_Identity)
        except (OSError, *DECODE_ERRORS):
            continue
        if (identity.device, identity.installation) == (device.id, config.installation):
            paths.append(path)
    return paths


def device_in_newer_ring(installation: Installation) -> Device | None:
    """Return a local device's entry in the newest ring stored on the devices.

    Return None unless that ring is newer than the data directory's.
    """
    local_ring = RingStore(installation.ring).current()
    if local_ring is None:
        return None
    local_devices = {
        (device.id, device.path)
        for device in devices_of(local_ring.devices, installation.config().node)
    }
    newest = local_ring
    for path in device_paths(installation):
        with contextlib.suppress(Corrupt, OSError):  # `adopt_newer` logs this error.
            ring = decode_epoch((path / RING).read_bytes(), f"the ring on {path}")
            newest = ring if ring.number > newest.number else newest
    matches = (device for device in newest.devices if (device.id, device.path) in local_devices)
    return None if newest is local_ring else next(matches, None)


def outdated_directory_message(installation: Installation, device: Device) -> str:
    """Return the error message for a data directory older than its devices' ring."""
    return (
        f"{installation.data} is older than the ring on its devices, which lists this machine "
        f"as {device.node}: start it with that name (`ringstack up --name {device.node} "
        f"--zone {device.zone}`), or restore a newer backup"
    )


def adopt_newer(installation: Installation) -> None:
    """Adopt the newest ring and membership list that the devices hold.

    Unreadable copies are skipped, because other nodes can supply the same state.

    Raises:
        Refused: The data directory predates the cluster and so lacks the authority's key, or it
            predates a rename of this machine.
    """
    store, trust = RingStore(installation.ring), Trust(installation.identity)
    node, newer_entry = installation.config().node, device_in_newer_ring(installation)
    if newer_entry is not None and newer_entry.node != node:
        raise Refused("OlderThanName", outdated_directory_message(installation, newer_entry))
    for path in device_paths(installation):
        try:
            if (path / RING).exists():
                ring = decode_epoch((path / RING).read_bytes(), f"the ring on {path}")
                nodes = {device.node for device in ring.devices}
                others, is_newer = (
                    sorted(nodes - {node}),
                    ring.number > max(store.numbers(), default=0),
                )
                # An older single-node ring may list this node under its former name.
                if others and not trust.exists and (is_newer or len(nodes) > 1):
                    raise Refused(
                        "OlderThanCluster",
                        f"{installation.data} is a copy from before other machines joined, "
                        f"but the local devices belong to a cluster with {', '.join(others)}: "
                        "restore a newer backup that contains the `identity` directory",
                    )
                if is_newer:
                    log.warning(
                        "%s has ring %d, which is newer than the local ring", path, ring.number
                    )
                    store.store(ring)
            if trust.exists and (path / MEMBERSHIP_FILE).exists():
                signed = (path / MEMBERSHIP_FILE).read_bytes()
                if decode_signed(signed).roster.version > trust.membership().version:
                    # Imported late, because it is expensive and rarely needed.
                    from ringstack.noded.gossip import accept_membership

                    accept_membership(trust, store, signed)
        except (Corrupt, Conflict, OSError) as error:
            log.warning("cannot read cluster information from %s: %s", path, error)


def copy_membership_to_devices(installation: Installation, data: bytes) -> None:
    """Write the membership list to every device that has an older one or none."""
    version = decode_signed(data).roster.version
    for path in device_paths(installation):
        target = path / MEMBERSHIP_FILE
        try:
            if not target.exists() or decode_signed(target.read_bytes()).roster.version < version:
                write_durably(target, data)
        except (RingstackError, OSError) as error:
            log.warning("cannot write the membership list to %s: %s", path, error)


async def copy_membership_forever(installation: Installation, trust: Trust) -> None:
    """Copy the membership list to the devices each time it or the ring changes."""
    last_copied: tuple[int, int] | None = None
    while True:
        rings = RingStore(installation.ring).numbers()
        versions = (trust.membership().version, max(rings, default=0))
        if versions != last_copied:
            data = (trust.directory / MEMBERSHIP_FILE).read_bytes()
            await asyncio.to_thread(copy_membership_to_devices, installation, data)
            last_copied = versions
        await asyncio.sleep(EVERY_S)
