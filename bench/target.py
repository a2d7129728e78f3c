"""Benchmark targets: a client for one API, and the server processes behind it.

The benchmark either starts a temporary cloud or uses a running one and leaves it unchanged. The two
APIs of one cloud are two targets with the same processes.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from importlib.metadata import version
from itertools import cycle
from pathlib import Path
from typing import Any, Self

import msgspec

from bench.figure import RINGSTACK, StoreSetup
from bench.network import Network
from bench.peers.s3 import REGION, S3Peer
from bench.peers.swift import SwiftPeer
from bench.processes import cpu_seconds, memory_bytes
from core.installation import Installation
from core.runtime.daemon_state import DaemonState
from ring.store import RingStore
from ringstack.cli.cloud.env import local_variables
from ringstack.machine.locate_data_dir import environment_for
from ringstack.object_client.clients import Client, S3Client, SwiftClient
from ringstack.object_client.connection import Failed

S3, SWIFT = "s3", "swift"
PEER_SWIFT, PEER_S3 = "OpenStack Swift", "peer s3"

TEMPORARY_CLOUD_SETUP = StoreSetup(
    version("ringstack"), "Three replicas on four devices", "Data and metadata, on a majority."
)
CLUSTER_SETUP = TEMPORARY_CLOUD_SETUP._replace(layout="One replica per node; mutual TLS")
OBJECT_PORT, CLUSTER_PORT = 8080, 7100

FillListing = Callable[[str, int], None]


class RoundRobin:
    """A `Client` that sends each request to the next node, as a load balancer does."""

    def __init__(self, clients: Sequence[S3Client]) -> None:
        self.page_max = S3Client.page_max
        self._clients = clients
        self._rotation = cycle(clients)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        self.disconnect()

    def disconnect(self) -> None:
        for client in self._clients:
            client.disconnect()

    def __getattr__(self, method: str) -> Any:
        return getattr(next(self._rotation), method)


def s3_client(urls: Sequence[str], access_key: str, secret_key: str) -> Client:
    """Return a client that spreads its requests over the endpoints."""
    clients = [S3Client(url, access_key, secret_key, REGION) for url in urls]
    return clients[0] if len(clients) == 1 else RoundRobin(clients)


class Target:
    """One API of one server under benchmark, with the client that calls it.

    `pids` are the roots of the server's process trees, for measuring CPU time and memory.
    `name_mark` is a byte string that occurs once per object in a listing response.
    """

    def __init__(
        self,
        name: str,
        client: Client,
        pids: list[int],
        *,
        name_mark: bytes,
        disposable: bool = False,
        fill_listing: FillListing | None = None,
    ) -> None:
        self.name = name
        self.client = client
        self.name_mark = name_mark
        self.disposable = disposable  # True if the whole store is deleted afterwards.
        self.fill_listing = fill_listing
        self.network: Network | None = None
        self._pids = pids

    def cpu_seconds(self) -> float:
        """Return the cumulative CPU time of the server's processes."""
        return cpu_seconds(self._pids)

    def memory_bytes(self) -> int:
        """Return the proportional set size of the server's processes."""
        return memory_bytes(self._pids)

    def bulk_loading(self) -> AbstractContextManager[None]:
        """Return a context for unmeasured writes, in which the server need not sync."""
        return nullcontext()

    def link_bytes(self) -> int:
        """Return the cumulative traffic between the nodes, or 0 without a cluster."""
        return self.network.link_bytes() if self.network else 0


class CloudTarget(Target):
    """One API of a Ringstack cloud."""

    def __init__(self, api: str, installation: Installation, pid: int, *, disposable: bool) -> None:
        values = local_variables(installation)
        client: Client
        if api == S3:
            keys = values["AWS_ACCESS_KEY_ID"], values["AWS_SECRET_ACCESS_KEY"]
            client = S3Client(values["AWS_ENDPOINT_URL"], *keys, values["AWS_DEFAULT_REGION"])
        else:
            client = SwiftClient.from_variables(values)
        name_mark = b"<Key>" if api == S3 else b'"name":'
        super().__init__(
            target_name(api), client, [pid], name_mark=name_mark, disposable=disposable
        )


class PeerTarget(Target):
    """A temporary MinIO, Garage or SeaweedFS, whose processes may be restarted."""

    def __init__(self, peer: S3Peer) -> None:
        client = s3_client(peer.urls, peer.access_key, peer.secret_key)
        super().__init__(peer.name, client, [], name_mark=b"<Key>", disposable=True)
        self.network = peer.network
        self._peer = peer

    def cpu_seconds(self) -> float:
        return cpu_seconds(self._peer.pids)

    def memory_bytes(self) -> int:
        return memory_bytes(self._peer.pids)

    def bulk_loading(self) -> AbstractContextManager[None]:
        return self._peer.bulk_loading()


def daemon_states(installation: Installation) -> list[DaemonState]:
    """Return the state of each daemon of a running cloud."""
    return msgspec.json.decode(installation.state_file.read_bytes(), type=list[DaemonState])


def target_name(api: str) -> str:
    """Return the display name of a Ringstack target."""
    return f"{RINGSTACK} {api}"


def targets_of(
    installation: Installation, apis: tuple[str, ...], *, disposable: bool
) -> list[Target]:
    """Return a target for each of `apis` of a cloud, or raise Failed if it is down."""
    pid = installation.supervisor_pid()
    if pid is None:
        raise Failed(
            "NotRunning", f"the cloud in {installation.data} is not running; run `ringstack up`"
        )
    return [CloudTarget(api, installation, pid, disposable=disposable) for api in apis]


def target_of_peer(peer: SwiftPeer) -> Target:
    """Return the target for a running Swift peer."""
    return Target(
        PEER_SWIFT,
        SwiftClient(peer.auth_url, peer.user, peer.key),
        peer.pids,
        name_mark=b'"name":',
        disposable=True,
        fill_listing=lambda container, count: peer.fill_listing(container, count, size_bytes=1),
    )


def target_of_endpoint(endpoint: str, pids: list[int], variables: Mapping[str, str]) -> Target:
    """Return the target for an arbitrary S3 service.

    `variables` provides PEER_ACCESS_KEY_ID, PEER_SECRET_ACCESS_KEY and PEER_REGION. If `pids` is
    empty, CPU time and memory are reported as 0.

    Raises:
        Failed: The credentials are missing.
    """
    try:
        access_key, secret = variables["PEER_ACCESS_KEY_ID"], variables["PEER_SECRET_ACCESS_KEY"]
    except KeyError as error:
        raise Failed(
            "NoCredentials", f"set the environment variable {error} for the peer"
        ) from None
    client = S3Client(endpoint, access_key, secret, variables.get("PEER_REGION", "us-east-1"))
    return Target(PEER_S3, client, pids, name_mark=b"<Key>")


@contextmanager
def temporary_cloud(directory: Path, *options: str, keep: bool = False) -> Iterator[Installation]:
    """Run a cloud in `directory`, and delete it on exit unless `keep` is set.

    `options` are further arguments for `ringstack up`. Without any, the cloud has four devices.

    Raises:
        Failed: The cloud does not start or stop.
    """
    installation = Installation(directory)
    ports = ("--object-port", "0", "--api-port", "0")
    try:
        _run_ringstack(directory, "up", "--detach", "--without", "compute", *ports, *options)
        yield installation
    finally:
        _run_ringstack(directory, "down")
        if not keep:
            shutil.rmtree(directory, ignore_errors=True)


@contextmanager
def temporary_cluster(directory: Path, network: Network) -> Iterator[Target]:
    """Run a cluster with one device and one proxy per node, and yield its S3 API.

    Raises:
        Failed: The cluster does not start, or does not store a replica on each node.
    """
    nodes = [Installation(directory / f"n{number}") for number in range(len(network.addresses))]

    def run(number: int, *arguments: str) -> str:
        with network.on_node(number):
            return _run_ringstack(nodes[number].data, *arguments)

    with ExitStack() as stack:
        for number, address in enumerate(network.addresses):
            command = ["up", "--detach", "--profile", "storage"]
            if number:
                token = json.loads(run(0, "node", "token", "--json"))
                command = ["node", "join", token["address"], "--token", token["token"]]
            command += ["--name", f"n{number}", "--zone", str(number + 1), "--without", "compute"]
            command += ["--listen", address, "--cluster-listen", f"{address}:{CLUSTER_PORT}"]
            command += ["--object-port", str(OBJECT_PORT), "--devices", "1", "--proxies", "1"]
            stack.callback(run, number, "down")
            run(number, *command)
        run(0, "ring", "apply")
        epoch = RingStore(nodes[0].ring).current()
        if epoch is None or epoch.policies[0].replicas != len(nodes):
            raise Failed("CloudFailed", "the ring does not have a replica on each node")
        keys = nodes[0].secrets()
        urls = [f"http://{address}:{OBJECT_PORT}" for address in network.addresses]
        client = s3_client(urls, keys.access_key, keys.secret_key)
        pids = [pid for node in nodes if (pid := node.supervisor_pid())]
        target = Target(target_name(S3), client, pids, name_mark=b"<Key>", disposable=True)
        target.network = network
        yield target


def _run_ringstack(data: Path, *arguments: str) -> str:
    command = [sys.executable, "-m", "ringstack.cli.main", *arguments]
    process = subprocess.run(
        command,
        capture_output=True,
        text=True,
        check=False,
        cwd=Path(__file__).parent.parent,
        env={**os.environ, **environment_for(data)},
    )
    if process.returncode:
        raise Failed("CloudFailed", (process.stderr or process.stdout).strip())
    return process.stdout
