"""Benchmark targets: a client for one API, and the server processes behind it.

The benchmark either starts a temporary cloud or uses a running one and leaves it unchanged. The two
APIs of one cloud are two targets with the same processes.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from bench.peer_swift import SwiftPeer
from bench.processes import cpu_seconds, memory_bytes
from cli.cloud.env import local_variables
from cli.locate_data_dir import environment_for
from cli.object_client.clients import Client, S3Client, SwiftClient
from cli.object_client.connection import Failed
from core.installation import Installation

S3, SWIFT = "s3", "swift"
PEER_SWIFT, PEER_S3 = "OpenStack Swift", "peer s3"

FillListing = Callable[[str, int], None]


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
        self._pids = pids

    def cpu_seconds(self) -> float:
        """Return the cumulative CPU time of the server's processes."""
        return cpu_seconds(self._pids)

    def memory_bytes(self) -> int:
        """Return the proportional set size of the server's processes."""
        return memory_bytes(self._pids)


def target_name(api: str) -> str:
    """Return the display name of a Ringstack target."""
    return f"ringstack {api}"


def targets_of(
    installation: Installation, apis: tuple[str, ...], *, disposable: bool
) -> list[Target]:
    """Return a target for each of `apis` of a cloud, or raise Failed if it is down."""
    pid = installation.supervisor_pid()
    if pid is None:
        raise Failed(
            "NotRunning", f"the cloud in {installation.data} is not running; run `ringstack up`"
        )
    values = local_variables(installation)
    clients: dict[str, tuple[Client, bytes]] = {
        S3: (
            S3Client(
                values["AWS_ENDPOINT_URL"],
                values["AWS_ACCESS_KEY_ID"],
                values["AWS_SECRET_ACCESS_KEY"],
                values["AWS_DEFAULT_REGION"],
            ),
            b"<Key>",
        ),
        SWIFT: (SwiftClient.from_variables(values), b'"name":'),
    }
    return [
        Target(
            target_name(api),
            clients[api][0],
            [pid],
            name_mark=clients[api][1],
            disposable=disposable,
        )
        for api in apis
    ]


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
def temporary_cloud(directory: Path) -> Iterator[Installation]:
    """Run a four-device cloud in `directory`, and delete it on exit.

    Raises:
        Failed: The cloud does not start or stop.
    """
    installation = Installation(directory)
    ports = ("--object-port", "0", "--api-port", "0")
    try:
        _run_ringstack(directory, "up", "--detach", "--without", "compute", *ports)
        yield installation
    finally:
        _run_ringstack(directory, "down")
        shutil.rmtree(directory, ignore_errors=True)


def _run_ringstack(data: Path, *arguments: str) -> None:
    command = [sys.executable, "-m", "cli.main", *arguments]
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
