"""Local MinIO, Garage and SeaweedFS servers for comparative benchmarks.

Each store runs from a program on PATH, in one directory that is removed afterwards. It listens on
random loopback ports and has random credentials. Its data survives the loss of two devices, as
Ringstack's does, and every sync option that it offers is on.
"""

from __future__ import annotations

import json
import os
import re
import secrets
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import ClassVar, NamedTuple

from bench.figure import StoreSetup
from bench.peers.base import Peer, free_ports, signal_group
from core.errors import failure_reason
from ringstack.object_client.connection import Failed

REGION = "us-east-1"
LOOPBACK = "127.0.0.1"
REPLICAS = 3
START_TIMEOUT_S = 60.0


class S3Peer(Peer):
    """A temporary S3 store, managed as a context.

    Attributes:
        name: The store's name in reports.
        program: The executable, which must be on PATH.
        package: The conda-forge package that provides `program`.
        version_argument: The argument with which `program` prints its version.
        version_pattern: A regular expression for the version in that output.
        layout: The store's redundancy, for reports.
        syncs: The data that is on disk when the store acknowledges a write, for reports.
    """

    name: ClassVar[str]
    program: ClassVar[str]
    package: ClassVar[str]
    version_argument: ClassVar[str] = "--version"
    version_pattern: ClassVar[str]
    layout: ClassVar[str]
    syncs: ClassVar[str]

    def __init__(self, directory: Path) -> None:
        self.directory = directory.absolute()
        self.executable = self.locate()
        self.access_key = f"GK{secrets.token_hex(12)}"  # Garage requires these two formats.
        self.secret_key = secrets.token_hex(32)
        self._ports = free_ports(16)
        self.port = self._ports.pop()
        self._processes: list[subprocess.Popen[bytes]] = []

    @classmethod
    def locate(cls) -> Path:
        """Return the path of the store's program, or raise Failed with installation advice."""
        path = shutil.which(cls.program)
        if path is None:
            raise Failed(
                "PeerMissing",
                f"cannot start {cls.name}: `{cls.program}` is not on PATH. Install it with "
                f"`micromamba create -p ~/peers -c conda-forge {cls.package}`, and add ~/peers/bin "
                "to PATH",
            )
        return Path(path).absolute()

    @property
    def url(self) -> str:
        """The S3 endpoint."""
        return f"http://{LOOPBACK}:{self.port}"

    @property
    def pids(self) -> list[int]:
        """The PIDs of the store's servers."""
        return [process.pid for process in self._processes]

    def setup(self) -> StoreSetup:
        """Return the store's version and configuration, for reports."""
        version = re.search(self.version_pattern, self._run(self.version_argument))
        return StoreSetup(version[0] if version else "unknown", self.layout, self.syncs)

    def stop(self) -> None:
        self._kill_servers()
        shutil.rmtree(self.directory, ignore_errors=True)

    @contextmanager
    def bulk_loading(self) -> Iterator[None]:
        """Configure the store for unmeasured writes, for the duration of the context."""
        yield

    def _kill_servers(self) -> None:
        # The data is discarded in the end, so an orderly shutdown would only cost time.
        for process in self._processes:
            signal_group(process, signal.SIGKILL)
        for process in self._processes:
            process.wait()
        self._processes = []

    def _environment(self) -> dict[str, str]:
        """Return an environment without the user's settings and credentials for the store."""
        home = str(self.directory)
        return {"PATH": os.environ.get("PATH", ""), "HOME": home, "TMPDIR": home}

    def _spawn(self, *arguments: str, variables: Mapping[str, str] | None = None) -> None:
        with (self.directory / "servers.log").open("ab") as log_file:
            process = subprocess.Popen(
                [self.executable, *arguments],
                stdin=subprocess.DEVNULL,
                stdout=log_file,
                stderr=log_file,
                cwd=self.directory,
                env={**self._environment(), **(variables or {})},
                start_new_session=True,
            )
        self._processes.append(process)

    def _run(self, *arguments: str, script: str = "") -> str:
        """Run an administrative command and return its output, or raise Failed."""
        try:
            process = subprocess.run(
                [self.executable, *arguments],
                input=script,
                capture_output=True,
                text=True,
                check=False,
                cwd=self.directory,
                env=self._environment(),
                timeout=START_TIMEOUT_S,
            )
        except subprocess.TimeoutExpired:
            raise Failed("PeerFailed", f"{self.name}: a setup command timed out") from None
        if process.returncode:
            reason = failure_reason(process.returncode, process.stderr)
            raise Failed("PeerFailed", f"{self.name}: a setup command failed: {reason}")
        return process.stdout

    def _wait_until(self, is_ready: Callable[[], bool]) -> None:
        deadline = time.monotonic() + START_TIMEOUT_S
        while not is_ready():
            exited = any(process.poll() is not None for process in self._processes)
            if exited or time.monotonic() > deadline:
                log_tail = (self.directory / "servers.log").read_text(errors="replace")[-800:]
                raise Failed("PeerFailed", f"{self.name} did not start: {log_tail}")
            time.sleep(0.1)

    def _wait_for_port(self, port: int) -> None:
        self._wait_until(lambda: is_listening(port))


class MinioPeer(S3Peer):
    """MinIO on four drives. It cannot replicate locally, so it uses two parity shards."""

    name = "MinIO"
    program = "minio"
    package = "minio-server"
    version_pattern = r"RELEASE\.[\d-]+"
    layout = "Erasure code 2+2 on four drives"
    syncs = "Data and metadata files, but not renames or deletions."
    listen = LOOPBACK

    def start(self) -> None:
        self.directory.mkdir(parents=True)
        variables = {
            "MINIO_ROOT_USER": self.access_key,
            "MINIO_ROOT_PASSWORD": self.secret_key,
            "MINIO_STORAGE_CLASS_STANDARD": "EC:2",
            "MINIO_CI_CD": "on",  # Accept drives on the root file system.
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",  # The update check reports the version and platform.
            "MINIO_CALLHOME_ENABLE": "off",
        }
        drives = f"{self.directory}/drive{{1...4}}"
        address = f"{self.listen}:{self.port}"
        self._spawn("server", "--quiet", "--address", address, drives, variables=variables)
        self._wait_for_port(self.port)


class GarageNode(NamedTuple):
    """The directory and ports of one Garage process."""

    directory: Path
    rpc_port: int
    s3_port: int

    @property
    def configuration(self) -> Path:
        """The path of the node's configuration file."""
        return self.directory / "garage.toml"

    def configuration_text(self, rpc_secret: str, *, fsync: bool) -> str:
        """Return the contents of the node's configuration file."""
        return f"""
metadata_dir = {json.dumps(f"{self.directory}/meta")}
data_dir = {json.dumps(f"{self.directory}/data")}
db_engine = "lmdb"
replication_factor = {REPLICAS}
metadata_fsync = {json.dumps(fsync)}
data_fsync = {json.dumps(fsync)}
compression_level = "none"  # The benchmark's data is incompressible.
rpc_bind_addr = "{LOOPBACK}:{self.rpc_port}"
rpc_public_addr = "{LOOPBACK}:{self.rpc_port}"
rpc_secret = "{rpc_secret}"

[s3_api]
s3_region = "{REGION}"
api_bind_addr = "{LOOPBACK}:{self.s3_port}"
"""


class GaragePeer(S3Peer):
    """Three Garage nodes, of which the first receives all requests. Garage has no telemetry."""

    name = "Garage"
    program = "garage"
    package = "garage"
    version_pattern = r"v\d[\d.]+|git:\w+"
    layout = "Three replicas on three nodes"
    syncs = "Data, directories and metadata, on a majority."

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self._rpc_secret = secrets.token_hex(32)
        s3_ports = [self.port, *(self._ports.pop() for _ in range(REPLICAS - 1))]
        self._nodes = [
            GarageNode(self.directory / f"node{number}", self._ports.pop(), s3_port)
            for number, s3_port in enumerate(s3_ports)
        ]

    def start(self) -> None:
        first = self._nodes[0]
        for number, address in enumerate(self._start_nodes(fsync=True)):
            role = ("--zone", f"zone{number}", "--capacity", "100G")
            self._administer(first, "layout", "assign", *role, address.partition("@")[0])
        self._administer(first, "layout", "apply", "--version", "1")
        self._administer(first, "key", "import", "--yes", self.access_key, self.secret_key)
        self._administer(first, "key", "allow", "--create-bucket", self.access_key)

    @contextmanager
    def bulk_loading(self) -> Iterator[None]:
        """Restart the nodes without syncs, with which 10,000 PUTs would take minutes."""
        self._start_nodes(fsync=False)
        yield
        self._start_nodes(fsync=True)

    def _start_nodes(self, *, fsync: bool) -> list[str]:
        """Start or restart all nodes, connect them, and return their ID@HOST:PORT addresses."""
        self._kill_servers()
        for node in self._nodes:
            node.directory.mkdir(parents=True, exist_ok=True)
            node.configuration.touch(0o600)
            node.configuration.write_text(node.configuration_text(self._rpc_secret, fsync=fsync))
            self._spawn("-c", str(node.configuration), "server", variables={"RUST_LOG": "warn"})
        addresses: list[str] = []
        for node in self._nodes:
            self._wait_for_port(node.s3_port)
            self._wait_for_port(node.rpc_port)
            addresses.append(self._administer(node, "node", "id", "--quiet").strip())
        self._wait_until(lambda: self._connect_nodes(addresses))
        return addresses

    def _connect_nodes(self, addresses: list[str]) -> bool:
        """Connect the nodes that lack a connection, and return True if none lacked any."""
        is_connected = True
        for number, node in enumerate(self._nodes):
            health = json.loads(self._administer(node, "json-api", "GetClusterHealth"))
            if health["connectedNodes"] < REPLICAS:
                is_connected = False
                for address in addresses[:number] + addresses[number + 1 :]:
                    with suppress(Failed):  # Both ends may connect at once, and one then fails.
                        self._administer(node, "node", "connect", address)
        return is_connected

    def _administer(self, node: GarageNode, *arguments: str) -> str:
        return self._run("-c", str(node.configuration), *arguments)


class SeaweedPeer(S3Peer):
    """Three SeaweedFS volume servers, and one process for the master, filer and S3 gateway."""

    name = "SeaweedFS"
    program = "weed"
    package = "seaweedfs"
    version_argument = "version"
    version_pattern = r"\d+\.\d+"
    layout = "Three replicas of data, one copy of metadata"
    syncs = "Nothing in version 4.18, although fsync is on."

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self._grpc_ports = {role: self._ports.pop() for role in ("master", "filer", "s3")}

    def start(self) -> None:
        self.directory.mkdir(parents=True)
        credentials = {"accessKey": self.access_key, "secretKey": self.secret_key}
        identity = {"name": "bench", "credentials": [credentials], "actions": ["Admin"]}
        (self.directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
        master_port, filer_port = self._ports.pop(), self._ports.pop()
        master_grpc, filer_grpc, s3_grpc = self._grpc_ports.values()
        master = f"{LOOPBACK}:{master_port}.{master_grpc}"
        self._spawn(
            *("-logtostderr", "server", f"-ip={LOOPBACK}", "-dir=.", "-volume=false"),
            *(f"-master.port={master_port}", f"-master.port.grpc={master_grpc}"),
            *("-master.defaultReplication=002", "-master.telemetry=false"),
            *("-filer", f"-filer.port={filer_port}", f"-filer.port.grpc={filer_grpc}"),
            *("-s3", f"-s3.port={self.port}", f"-s3.port.grpc={s3_grpc}"),
            *("-s3.config=s3.json", "-s3.port.iceberg=0"),
            *("-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"),
        )
        self._wait_for_port(master_grpc)
        for number in range(REPLICAS):
            (self.directory / f"volume{number}").mkdir()
            self._spawn(
                *("-logtostderr", "volume", f"-ip={LOOPBACK}", f"-master={master}"),
                *(f"-port={self._ports.pop()}", f"-port.grpc={self._ports.pop()}"),
                *(f"-dir=volume{number}", "-max=100"),
            )
        self._wait_for_port(self.port)
        rules = self._run(
            *("shell", f"-master={master}", f"-filer={LOOPBACK}:{filer_port}.{filer_grpc}"),
            script="fs.configure -locationPrefix=/buckets/ -fsync -apply\n",
        )
        if not re.search(r'"fsync":\s*true', rules):
            raise Failed("PeerFailed", f"SeaweedFS did not accept the fsync option: {rules}")

    def stop(self) -> None:
        super().stop()
        for role, port in self._grpc_ports.items():  # No option moves these sockets.
            Path(f"/tmp/seaweedfs-{role}-grpc-{port}.sock").unlink(missing_ok=True)  # noqa: S108


def is_listening(port: int) -> bool:
    """Return True if a loopback TCP port accepts connections."""
    with socket.socket() as probe:
        return probe.connect_ex((LOOPBACK, port)) == 0


PEERS: dict[str, type[S3Peer]] = {
    "minio": MinioPeer,
    "garage": GaragePeer,
    "seaweedfs": SeaweedPeer,
}
