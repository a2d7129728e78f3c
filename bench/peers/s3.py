"""Local MinIO, Garage and SeaweedFS servers for comparative benchmarks.

Each store runs from a program on PATH, in one directory that is removed afterwards. It listens on
random ports and has random credentials. Every sync option that it offers is on. With a `Network`,
each of its three nodes runs in a namespace and serves S3. Otherwise, the store uses loopback.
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
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import ClassVar, NamedTuple

from bench.figure import StoreSetup
from bench.network import Network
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
        cluster_layout: The redundancy and link encryption on three nodes, for reports.
        syncs: The data that is on disk when the store acknowledges a write, for reports.
    """

    name: ClassVar[str]
    program: ClassVar[str]
    package: ClassVar[str]
    version_argument: ClassVar[str] = "--version"
    version_pattern: ClassVar[str]
    layout: ClassVar[str]
    cluster_layout: ClassVar[str]
    syncs: ClassVar[str]

    def __init__(self, directory: Path, network: Network | None = None) -> None:
        self.directory = directory.absolute()
        self.network = network
        self._hosts = network.addresses if network else [LOOPBACK] * REPLICAS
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
        """The first S3 endpoint."""
        return self.urls[0]

    @property
    def urls(self) -> list[str]:
        """The S3 endpoint of each address."""
        return [f"http://{host}:{self.port}" for host in dict.fromkeys(self._hosts)]

    @property
    def pids(self) -> list[int]:
        """The PIDs of the store's servers."""
        return [process.pid for process in self._processes]

    def setup(self) -> StoreSetup:
        """Return the store's version and configuration, for reports."""
        version = re.search(self.version_pattern, self._run(self.version_argument))
        layout = self.cluster_layout if self.network else self.layout
        return StoreSetup(version[0] if version else "unknown", layout, self.syncs)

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

    def _on_node(self, node: int) -> AbstractContextManager[None]:
        return self.network.on_node(node) if self.network else nullcontext()

    def _spawn(
        self, *arguments: str, node: int = 0, variables: Mapping[str, str] | None = None
    ) -> None:
        with (self.directory / "servers.log").open("ab") as log_file, self._on_node(node):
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

    def _wait_for_port(self, port: int, node: int = 0) -> None:
        self._wait_until(lambda: is_listening(port, self._hosts[node]))


class MinioPeer(S3Peer):
    """MinIO on four drives, or on one drive per node. It offers only erasure codes.

    Nodes and clients share one port, so TLS between nodes would also slow the client's requests.
    """

    name = "MinIO"
    program = "minio"
    package = "minio-server"
    version_pattern = r"RELEASE\.[\d-]+"
    layout = "Erasure code 2+2 on four drives"
    cluster_layout = "Erasure code 2+1, one shard per node; no TLS"
    syncs = "Data and metadata files, but not renames or deletions."
    listen = LOOPBACK

    def start(self) -> None:
        self.directory.mkdir(parents=True)
        variables = {
            "MINIO_ROOT_USER": self.access_key,
            "MINIO_ROOT_PASSWORD": self.secret_key,
            "MINIO_STORAGE_CLASS_STANDARD": "EC:1" if self.network else "EC:2",
            "MINIO_SCANNER_SPEED": "slowest",  # Scans would slow the other stores' rounds.
            "MINIO_CI_CD": "on",  # Accept drives on the root file system.
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",  # The update check reports the version and platform.
            "MINIO_CALLHOME_ENABLE": "off",
        }
        drives, hosts = [f"{self.directory}/drive{{1...4}}"], [self.listen]
        if self.network:
            drives = [f"{url}{self.directory}/drive{node}" for node, url in enumerate(self.urls)]
            hosts = self._hosts
        for node, host in enumerate(hosts):
            options = ("--quiet", "--address", f"{host}:{self.port}")
            self._spawn("server", *options, *drives, node=node, variables=variables)
        self._wait_for_port(self.port)


class GarageNode(NamedTuple):
    """The directory and ports of one Garage process."""

    directory: Path
    host: str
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
rpc_bind_addr = "{self.host}:{self.rpc_port}"
rpc_public_addr = "{self.host}:{self.rpc_port}"
rpc_secret = "{rpc_secret}"

[s3_api]
s3_region = "{REGION}"
api_bind_addr = "{self.host}:{self.s3_port}"
"""


class GaragePeer(S3Peer):
    """Three Garage nodes. On loopback, the first receives all requests. Garage has no telemetry."""

    name = "Garage"
    program = "garage"
    package = "garage"
    version_pattern = r"v\d[\d.]+|git:\w+"
    layout = "Three replicas on three nodes"
    cluster_layout = "One replica per node; encrypted RPC"
    syncs = "Data, directories and metadata, on a majority."

    def __init__(self, directory: Path, network: Network | None = None) -> None:
        super().__init__(directory, network)
        self._rpc_secret = secrets.token_hex(32)
        s3_ports = [
            self.port,
            *(self.port if network else self._ports.pop() for _ in self._hosts[1:]),
        ]
        self._nodes = [
            GarageNode(
                self.directory / f"node{number}", self._hosts[number], self._ports.pop(), s3_port
            )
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
        for number, node in enumerate(self._nodes):
            node.directory.mkdir(parents=True, exist_ok=True)
            node.configuration.touch(0o600)
            node.configuration.write_text(node.configuration_text(self._rpc_secret, fsync=fsync))
            arguments = ("-c", str(node.configuration), "server")
            self._spawn(*arguments, node=number, variables={"RUST_LOG": "warn"})
        addresses: list[str] = []
        for number, node in enumerate(self._nodes):
            self._wait_for_port(node.s3_port, number)
            self._wait_for_port(node.rpc_port, number)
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
    """Three SeaweedFS volume servers, and one process for the master, filer and S3 gateway.

    In a cluster, the other nodes also run gateways. They share the filer, because separate filers
    replicate asynchronously, so that a read could miss an acknowledged write. Each node is a data
    center, so that its gateway prefers the local replica.
    """

    name = "SeaweedFS"
    program = "weed"
    package = "seaweedfs"
    version_argument = "version"
    version_pattern = r"\d+\.\d+"
    layout = "Three replicas of data, one copy of metadata"
    cluster_layout = "One replica of data per node, one copy of metadata; TLS"
    syncs = "Nothing in version 4.18, although fsync is on."

    def __init__(self, directory: Path, network: Network | None = None) -> None:
        super().__init__(directory, network)
        self._grpc_ports = {role: self._ports.pop() for role in ("master", "filer", "s3")}

    def start(self) -> None:
        self.directory.mkdir(parents=True)
        credentials = {"accessKey": self.access_key, "secretKey": self.secret_key}
        identity = {"name": "bench", "credentials": [credentials], "actions": ["Admin"]}
        (self.directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
        master_port, filer_port = self._ports.pop(), self._ports.pop()
        master_grpc, filer_grpc, s3_grpc = self._grpc_ports.values()
        master = f"{self._hosts[0]}:{master_port}.{master_grpc}"
        filer = f"{self._hosts[0]}:{filer_port}.{filer_grpc}"
        if self.network:
            self._configure_tls()
        self._spawn(
            *("-logtostderr", "server", f"-ip={self._hosts[0]}", "-dir=.", "-volume=false"),
            *(f"-master.port={master_port}", f"-master.port.grpc={master_grpc}"),
            *("-master.defaultReplication=200", "-dataCenter=dc0", "-master.telemetry=false"),
            *("-filer", f"-filer.port={filer_port}", f"-filer.port.grpc={filer_grpc}"),
            *("-s3", f"-s3.port={self.port}", f"-s3.port.grpc={s3_grpc}"),
            *("-s3.config=s3.json", "-s3.port.iceberg=0"),
            *("-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"),
        )
        self._wait_for_port(master_grpc)
        for number, host in enumerate(self._hosts):
            (self.directory / f"volume{number}").mkdir()
            self._spawn(
                *("-logtostderr", "volume", f"-ip={host}", f"-master={master}"),
                *(f"-port={self._ports.pop()}", f"-port.grpc={self._ports.pop()}"),
                *(f"-dir=volume{number}", "-max=100", f"-dataCenter=dc{number}"),
                node=number,
            )
        self._wait_for_port(self.port)
        for number in range(1, len(self.urls)):
            self._spawn(
                *("-logtostderr", "s3", f"-ip.bind={self._hosts[number]}", f"-filer={filer}"),
                *(f"-port={self.port}", f"-port.grpc={s3_grpc}", "-port.iceberg=0"),
                *("-config=s3.json", f"-localSocket=s3-{number}.sock", f"-dataCenter=dc{number}"),
                node=number,
            )
            self._wait_for_port(self.port, number)
        rules = self._run(
            *("shell", f"-master={master}", f"-filer={filer}"),
            script="fs.configure -locationPrefix=/buckets/ -fsync -apply\n",
        )
        if not re.search(r'"fsync":\s*true', rules):
            raise Failed("PeerFailed", f"SeaweedFS did not accept the fsync option: {rules}")

    def _configure_tls(self) -> None:
        """Encrypt gRPC and the volume servers' HTTP with one self-signed certificate."""
        names = ",".join(f"IP:{host}" for host in self._hosts)
        command = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bench "
            f"-keyout tls.key -out tls.crt -addext subjectAltName={names}"
        )
        subprocess.run(command.split(), cwd=self.directory, capture_output=True, check=True)
        sections = [f"grpc.{role}" for role in ("master", "volume", "filer", "s3", "client")]
        text = '[grpc]\nca = "tls.crt"\n[https.client]\nenabled = true\nca = "tls.crt"\n'
        for section in (*sections, "https.volume"):
            text += f'[{section}]\ncert = "tls.crt"\nkey = "tls.key"\n'
        (self.directory / "security.toml").write_text(text)

    def stop(self) -> None:
        super().stop()
        for role, port in self._grpc_ports.items():  # No option moves these sockets.
            Path(f"/tmp/seaweedfs-{role}-grpc-{port}.sock").unlink(missing_ok=True)  # noqa: S108


def is_listening(port: int, host: str = LOOPBACK) -> bool:
    """Return True if a TCP port accepts connections."""
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


PEERS: dict[str, type[S3Peer]] = {
    "minio": MinioPeer,
    "garage": GaragePeer,
    "seaweedfs": SeaweedPeer,
}
