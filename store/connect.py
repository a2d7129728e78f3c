"""Connection of a daemon to the cluster.

Local devices are reached over Unix sockets, and remote devices over the network.
"""

from __future__ import annotations

import asyncio
import logging

from core.env import Env
from core.errors import Corrupt
from core.format_record import read_formats
from core.installation import Installation
from core.rpc.mtls import Trust
from ring.device import Device
from ring.epoch import Epoch
from ring.local import objectd_name
from ring.store import RingStore
from store.cluster import Cluster

log = logging.getLogger("ringstack.cluster")

RING_POLL_S = 1.0


def ring_of(installation: Installation) -> Epoch:
    """Return the newest valid ring of a machine, or raise Corrupt."""
    epoch = RingStore(installation.ring).current()
    if epoch is None:
        raise Corrupt("NoRing", f"there is no valid ring in {installation.ring}")
    return epoch


def connect(installation: Installation, env: Env, *, background: bool = False) -> Cluster:
    """Start connecting to every device of this machine's newest ring, and follow later rings.

    Set `background` for work that yields to client requests.

    Raises:
        Corrupt: The machine has no valid ring.
    """
    config, epoch = installation.config(), ring_of(installation)

    def address_of(device: Device) -> str:
        if device.node == config.node:
            return installation.socket(objectd_name(device.address))
        return device.address

    active_format = 0

    def is_format_active(version: int) -> bool:
        nonlocal active_format
        if active_format < version:  # The active format never decreases.
            active_format = read_formats(installation).active
        return active_format >= version

    cluster = Cluster(
        env,
        epoch,
        installation.secrets().cluster_key,
        address_of=address_of,
        trust=Trust(installation.identity) if config.cluster_listen else None,
        background=background,
        is_format_active=is_format_active,
    )
    cluster.start()
    cluster.ring_follower = asyncio.create_task(_follow_ring(installation, cluster))
    return cluster


async def _follow_ring(installation: Installation, cluster: Cluster) -> None:
    """Install each newer ring that this machine stores, until cancelled.

    Otherwise a client learns of a ring only from responses. An idle process would keep an old ring,
    and would never recover if all devices of that ring failed.
    """
    rings = RingStore(installation.ring)
    newest = cluster.epoch.number
    while True:
        await asyncio.sleep(RING_POLL_S)
        try:
            if (stored := max(rings.numbers(), default=0)) > max(newest, cluster.epoch.number):
                if (epoch := await cluster.env.offload(rings.current)) is not None:
                    cluster.install(epoch)
                newest = stored
        except (OSError, Corrupt) as error:
            log.warning("cannot read the rings in %s: %s", installation.ring, error)
