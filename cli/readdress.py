"""A node whose machine has another address now: the keeper writes it down, and everybody reaches the node there."""

from __future__ import annotations

import asyncio
import errno

import msgspec

from cli.listener import listener_at
from core.errors import Conflict, Unavailable
from core.installation import Config, Installation
from core.link import Link, split_host
from core.real import RealEnv
from core.trust import Trust
from noded import wire
from noded.spread import ask, take_roster
from ring.file import decode_epoch
from ring.store import RingStore

ANSWER_S = 10.0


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
