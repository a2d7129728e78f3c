"""A node that others are to reach at another address: the keeper writes it down, and everybody reaches the node there."""

from __future__ import annotations

import asyncio
import dataclasses
import errno
import os

import msgspec

from cli.listener import listener_at
from core.errors import Conflict, Refused, Unavailable
from core.installation import Config, Installation
from core.real import RealEnv, write_durably
from core.rpc.link import Link, split_host
from core.rpc.membership import Member, check_member
from core.rpc.mtls import Trust
from noded import wire
from noded.gossip import ask, take_roster
from ring.device import Device
from ring.epoch import Epoch
from ring.file import decode_epoch
from ring.new_devices import next_address
from ring.store import RingStore

ANSWER_S = 10.0
UNDER_WAY = "readdressing"  # in the data directory, until ring and list of nodes have the address of the settings


def open_to_others(installation: Installation, listen: str, *, plain_links: bool) -> None:
    """Give a cloud an address for others, or another one: a new epoch, in which nothing moves. Raises Conflict, Refused, Unavailable."""
    from noded.primary import roster_of

    old = installation.config()
    if old.cluster_listen is not None and len(roster_of(installation).members) > 1:
        if plain_links and not old.plain_links:
            raise Conflict(
                "NotAlone", "other nodes expect TLS: --plain-links is settled when they join"
            )
        if listen != old.cluster_listen:
            readdress(installation, listen)
        return
    config = msgspec.structs.replace(old, cluster_listen=listen, plain_links=plain_links)
    if config == old:
        return
    store = RingStore(installation.ring)
    with store.locked():
        draft, current = store.draft(), store.current()
        if current is None or current.joint or draft.devices != current.devices:
            raise Conflict("Staged", "a change of the ring is staged: apply or undo it first")
        if any(device.node != config.node for device in draft.devices):
            raise Conflict("NotAlone", "other nodes know this one by its address: it cannot change")
        _addresses(installation, config, current)  # refused now, or never
        write_durably(installation.data / UNDER_WAY, b"")
        installation.write_config(config)
    apply_new_address(installation)


def apply_new_address(installation: Installation) -> None:
    """Bring ring and list of nodes to the address that the settings have, if a change of it was begun. May be cut off and repeated."""
    note = installation.data / UNDER_WAY
    if not note.exists():
        return
    from noded import primary

    config, store = installation.config(), RingStore(installation.ring)
    with store.locked():
        current = store.current()
        if config.cluster_listen is not None and current is not None:
            primary.found(installation, config)
            addresses = _addresses(installation, config, current)
            store.write_draft(store.draft().readdressed(addresses))
            if any(one.address != addresses[one.id] for one in current.devices):
                store.publish(current.readdressed(addresses))
        note.unlink()


def _addresses(installation: Installation, config: Config, epoch: Epoch) -> dict[int, str]:
    """Where the devices of a node that is alone are served with these settings, by id. Raises Refused."""
    fresh: list[Device] = []
    for device in epoch.devices:
        address = next_address(installation.listens(config), fresh, config.objectd_count)
        fresh.append(dataclasses.replace(device, address=address))
    return {device.id: device.address for device in fresh}


def check_cluster_listen(address: str) -> None:
    """Refuse an address for other nodes at which this one could not listen, before it is written anywhere. Raises Refused."""
    try:
        check_member(Member("any", f"tls:{address}", 1, 1))
        listener_at(*split_host(address)).close()
    except Refused:
        raise Refused("BadAddress", f"--cluster-listen is HOST:PORT, not {address!r}") from None
    except OSError as error:
        why = os.strerror(error.errno) if error.errno and error.errno > 0 else str(error)
        text = f"cannot listen on {address} ({why}): choose another with --cluster-listen"
        raise Refused("BadAddress", text) from None


def readdress(installation: Installation, address: str) -> None:
    """Have the other nodes reach this one at `address` (HOST:PORT) from now on. May be repeated.

    Raises Conflict on the keeper and while the ring changes, Unavailable without an answer of the keeper.
    """
    config, trust = installation.config(), Trust(installation.identity)
    roster = trust.roster()
    keeper = roster.member(roster.keeper)
    if keeper is None or keeper.name == config.node:
        raise Conflict(
            "Keeper",
            f"this is the keeper, and the other nodes know it at {config.cluster_listen}: give the machine that address again",
        )
    told = asyncio.run(_tell(installation, trust, keeper.address, f"tls:{address}"))
    store = RingStore(installation.ring)
    take_roster(trust, store, told.roster)
    store.keep(decode_epoch(told.ring, "the keeper's ring"))
    installation.write_config(msgspec.structs.replace(config, cluster_listen=address))


async def _tell(
    installation: Installation, trust: Trust, keeper: str, address: str
) -> wire.Readdressed:
    link = Link(RealEnv(), keeper, installation.secrets().cluster_key, trust=trust)
    try:
        if not await link.wait_up(ANSWER_S):
            raise Unavailable("NoKeeper", f"the keeper at {keeper} does not answer: try again")
        answer = await ask(link, wire.READDRESS, wire.encode(address))
        return wire.decode(answer, wire.Readdressed)
    finally:
        link.close()


def check_addresses(config: Config) -> None:
    """Raises Conflict, with the way out, when this machine no longer has an address that it is to be reached at."""
    places = {"--listen ADDRESS": config.listen}
    if config.cluster_listen is not None:
        places["--cluster-listen ADDRESS:PORT"] = split_host(config.cluster_listen)[0]
    gone = {option: host for option, host in places.items() if not _is_here(host)}
    if gone:
        raise Conflict(
            "NoAddress",
            f"this machine has no address {', '.join(sorted(set(gone.values())))} any more: start with its new one "
            f"(`ringstack up {' '.join(gone)}`)",
        )


def _is_here(host: str) -> bool:
    try:
        listener_at(host, 0).close()
    except OSError as error:
        return error.errno != errno.EADDRNOTAVAIL
    return True
