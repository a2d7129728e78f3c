"""Connection of a daemon to the cluster.

Local devices are reached over Unix sockets, and remote devices over the network.
"""

from __future__ import annotations

from core.env import Env
from core.errors import Corrupt
from core.installation import Installation
from core.rpc.mtls import Trust
from ring.device import Device
from ring.local import objectd_name
from ring.store import RingStore
from store.cluster import Cluster


def connect(installation: Installation, env: Env, *, background: bool = False) -> Cluster:
    """Start connecting to every device of this machine's newest ring.

    Set `background` for work that yields to client requests.

    Raises:
        Corrupt: The machine has no valid ring.
    """
    config = installation.config()
    epoch = RingStore(installation.ring).current()
    if epoch is None:
        raise Corrupt("NoRing", f"there is no valid ring in {installation.ring}")

    def address_of(device: Device) -> str:
        if device.node == config.node:
            return installation.socket(objectd_name(device.address))
        return device.address

    cluster = Cluster(
        env,
        epoch,
        installation.secrets().cluster_key,
        address_of=address_of,
        trust=Trust(installation.identity) if config.cluster_listen else None,
        background=background,
    )
    cluster.start()
    return cluster
