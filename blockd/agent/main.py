"""The block daemon, which exports volumes over NBD locally and over TLS.

Run it as `python -m blockd.agent.main --data DIR`. It may crash at any time: after a restart, the
clients' writes are intact and they reconnect to the same sockets.
"""

from __future__ import annotations

import asyncio
import functools
from pathlib import Path

from blockd.agent.export_manager import ExportManager
from blockd.agent.rpc import RpcServer
from blockd.nbd import sockets
from blockd.nbd.server import NbdServer, Tls, tls_settings
from core.installation import Installation, bind_address, reachable_host
from core.observability.damage import DAMAGE
from core.observability.metric_catalog import BLOCK_EXPORTS
from core.observability.metrics import Metrics
from core.real import RealEnv, make_directory, write_durably
from core.rpc.mtls import Trust
from core.runtime import daemon
from store.cluster_store import ClusterStore
from store.connect import connect
from volume.contract import BLOCK_STORAGE, Volumes

CONNECT_TIMEOUT_S = 5.0
EXPORTS_FILE = "exports.json"
PORT_FILE = "port"


async def serve(data: Path) -> None:
    """Serve until the process receives a stop signal."""
    installation = Installation(data)
    config, secrets = installation.config(), installation.secrets()
    env = RealEnv()
    cluster = connect(installation, env)

    @functools.cache
    def volumes() -> Volumes:
        # The engine imports numpy, whose memory a node without exports does not need.
        from volume.manager import volumes_on

        library = volumes_on(env, ClusterStore(cluster), installation.volume_keys)
        return library.for_service(BLOCK_STORAGE)

    sockets.create_root(installation.volume_sockets)
    server = NbdServer(installation.volume_sockets)
    manager = ExportManager(
        volumes,
        server,
        installation.data / "block" / EXPORTS_FILE,
        node=config.node,
        key=secrets.cluster_key,
    )
    trust = Trust(installation.identity) if config.cluster_listen is not None else None
    manager.address = reachable_host(config)
    manager.port = await listen(
        server, bind_address(config), installation.data / "block" / PORT_FILE, tls_settings(trust)
    )
    rpc_server = RpcServer(env, secrets.cluster_key, manager)
    await rpc_server.frames.listen(installation.block_socket)
    await cluster.wait_up(CONNECT_TIMEOUT_S)
    metrics_port = await daemon.serve_metrics(
        Metrics(lambda: [BLOCK_EXPORTS.sample(len(server.names)), *DAMAGE.samples()])
    )
    daemon.report_ready({"nbd": manager.port, "metrics": metrics_port})
    tasks = [asyncio.create_task(manager.restore()), asyncio.create_task(manager.watch())]
    await daemon.wait_for_signal(asyncio.Event())
    for task in tasks:
        task.cancel()
    rpc_server.frames.close()
    await manager.stop()
    cluster.close()


def last_port(path: Path) -> int:
    """Return the recorded port, or 0 if the file is missing or damaged."""
    text = path.read_bytes() if path.exists() else b""
    return int(text) if text.isascii() and text.isdigit() else 0


async def listen(server: NbdServer, address: str, path: Path, tls: Tls) -> int:
    """Listen on the previous port so that clients can reconnect, or on a free one."""
    last = last_port(path)
    try:
        port = await server.listen(address, last, tls)
    except OSError:
        port = await server.listen(address, 0, tls)
    if port != last:
        make_directory(path.parent)
        write_durably(path, str(port).encode())
    return port


def main() -> None:
    """Parse arguments and serve."""
    data = daemon.parse_data_directory("blockd")
    daemon.run(lambda: serve(data))


if __name__ == "__main__":
    main()
