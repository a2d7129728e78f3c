"""A real cloud with engine images, whose managed guests run in namespaces or in QEMU."""

from __future__ import annotations

import asyncio
import contextlib
import io
import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, TypeVar

from rich.console import Console

from core.installation import Installation
from core.runtime.netns import host_namespace, list_namespaces
from networkd.agent.netns import call_in_namespace, command_in_namespace
from ringstack.cli.api_client import Body, OpenStack
from ringstack.cli.cloud import default_resources
from ringstack.cli.services.image import publish_engine, service_project_id
from ringstack.image_builder import engine_image
from ringstack.machine import compute_prerequisites
from ringstack.machine.privileges import find_system_tools
from tests.support import load_clock, tool_install
from tests.support.labs.namespace_guest import connect_port
from tests.support.labs.namespace_host import GUESTS_DIRECTORY, running_pid
from tests.support.running_cloud import RunningCloud

T = TypeVar("T")
SITE_DIRECTORY = Path(__file__).with_name("namespace_site")
CLIENT_ENGINES = {"mariadb": "mariadb", "mariadb-dump": "mariadb"}  # Others: PostgreSQL's image.


def until(condition: Callable[[], T | None], description: str, timeout_s: float = 120) -> T:
    """Poll until `condition` returns a true value, and return that value."""
    deadline = load_clock.now_s() + timeout_s
    while not (result := condition()):
        assert load_clock.now_s() < deadline, f"timed out waiting for {description}"
        time.sleep(0.2)
    return result


class TenantClient:
    """A network namespace with a port and an address on a tenant network."""

    def __init__(self, namespace: str, address: str) -> None:
        self.namespace, self.address = namespace, address
        # Prefix that runs a program of this machine in the network.
        self.inside = command_in_namespace(namespace)
        self._roots: dict[str, Path] = {}

    def command(self, program: str, *arguments: str) -> list[str]:
        """Return the command for a program of an engine image, such as psql, pgbench or mariadb.

        The program sees the image's files read-only, and this machine's /tmp.
        """
        engine = CLIENT_ENGINES.get(program, "postgresql")
        if engine not in self._roots:
            self._roots[engine] = engine_image.ensure_files(engine, print).root
        root = self._roots[engine]
        # Debian's wrapper for PostgreSQL's programs would start Perl first.
        direct = next(root.glob(f"usr/lib/postgresql/*/bin/{program}"), root / "usr/bin" / program)
        script = 'mount -o bind,ro "$0" "$0" && mount --bind /tmp "$0/tmp" && exec chroot "$0" "$@"'
        start = ["unshare", "--mount", "sh", "-c", script, str(root)]
        return [*self.inside, *start, f"/{direct.relative_to(root)}", *arguments]

    def run(
        self, program: str, *arguments: str, check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Run `command(program, *arguments)` and return the result."""
        command = self.command(program, *arguments)
        result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=600)
        assert not check or result.returncode == 0, result.stdout + result.stderr
        return result


class EngineCloud(RunningCloud):
    """A cloud for managed guests. `images` maps each added engine to its Image API record."""

    def __init__(self, data: Path, *, qemu: bool) -> None:
        super().__init__(data, () if qemu else ("env", f"PYTHONPATH={SITE_DIRECTORY}"))
        self.qemu = qemu
        self.installation = Installation(data)
        self.images: dict[str, Body] = {}

    def end(self) -> None:
        """Stop the cloud, and delete its devices and the namespaces of its clients."""
        for name in list_namespaces(f"client-{host_namespace(self.installation)}"):
            tool_install.run("ip", "netns", "delete", name)
        super().end()

    def call(self, method: str, path: str, body: Any = None) -> Body:
        """Send a request as the administrator, or raise an error of `core.errors`."""

        async def send() -> Body:
            cloud = OpenStack(self.installation)
            await cloud.log_in()
            return await cloud.call(method, path, body)

        return asyncio.run(send())

    def add_image(self, engine: str, project_id: str = "") -> None:
        """Build an engine's image if it is not cached, and add it to the cloud."""
        if self.qemu:
            self.images[engine] = json.loads(self.command("image", "build", engine, "--json"))
            return
        files, disk = engine_image.ensure_files(engine, print), self.data.parent / f"{engine}.raw"
        disk.write_bytes(bytes(files.root).ljust(1 << 20, b"\0"))
        project_id = project_id or asyncio.run(service_project_id(self.installation))
        console = Console(file=io.StringIO())
        self.images[engine] = asyncio.run(
            publish_engine(self.installation, project_id, files, disk, console)
        )

    def console_log(self, server_id: str) -> str:
        """Return the output of a server's init, agent and engine."""
        directory = self.data / ("compute/m" if self.qemu else GUESTS_DIRECTORY)
        paths = directory.glob(f"{server_id}*.log")
        return "".join(path.read_text(errors="replace") for path in paths)

    def guest_pid(self, server_id: str) -> int:
        """Return the PID of a server's QEMU, or of the process that replaces it."""
        if self.qemu:
            return int(subprocess.check_output(["pgrep", "-f", f"qemu-system.*-uuid {server_id}"]))
        pid = running_pid(self.data / GUESTS_DIRECTORY / server_id)
        assert pid, f"server {server_id} is not running"
        return pid

    def cut_power(self, server_id: str) -> None:
        """Kill a guest, which loses its unwritten data. The host then starts it again."""
        os.kill(self.guest_pid(server_id), signal.SIGKILL)

    def run_in_guest(self, server_id: str, script: str) -> str:
        """Run a shell script as root in a guest of the namespace host, and return its output."""
        parent = ["pgrep", "--parent", str(self.guest_pid(server_id)), "unshare"]
        init = subprocess.check_output(
            ["pgrep", "--parent", str(int(subprocess.check_output(parent)))]
        )
        command = [
            "nsenter",
            "--all",
            "--root",
            "--wd",
            f"--target={int(init)}",
            "sh",
            "-c",
            script,
        ]
        return subprocess.check_output(command, text=True, timeout=600)

    def client(self, network: str = "private") -> TenantClient:
        """Connect a client to a network, given its name or ID. It lasts until the cloud stops."""
        networks = self.call("GET", "/network/v2.0/networks")["networks"]
        network_id = next(row["id"] for row in networks if network in {row["id"], row["name"]})
        request = {
            "network_id": network_id,
            "device_owner": "compute:test-client",
            "binding:host_id": self.installation.config().node,
        }
        port = self.call("POST", "/network/v2.0/ports", {"port": request})["port"]
        path = f"/network/v2.0/ports/{port['id']}"
        until(lambda: self.call("GET", path)["port"]["status"] == "ACTIVE", "the client's port")
        fixed_ip = next(row for row in port["fixed_ips"] if "." in row["ip_address"])
        subnet = self.call("GET", f"/network/v2.0/subnets/{fixed_ip['subnet_id']}")["subnet"]
        host = host_namespace(self.installation)
        # The network agent deletes unknown namespaces whose names start with the host's.
        name = f"client-{host}-{port['id'][:8]}"
        tool_install.run("ip", "netns", "add", name)
        call_in_namespace(
            name, lambda: connect_port(host, f"tap{port['id'][:11]}", port["mac_address"])
        )
        mtu = next(row["mtu"] for row in networks if row["id"] == network_id)
        address = f"{fixed_ip['ip_address']}/{subnet['cidr'].partition('/')[2]}"
        changes = ["link set lo up", f"link set eth0 mtu {mtu}", f"address add {address} dev eth0"]
        if subnet["gateway_ip"]:
            changes.append(f"route add default via {subnet['gateway_ip']}")
        for change in changes:
            tool_install.run("ip", "-n", name, *change.split())
        return TenantClient(name, fixed_ip["ip_address"])


@contextlib.contextmanager
def engine_cloud(
    directory: Path,
    engines: Sequence[str],
    *,
    qemu: bool = False,
    options: Sequence[str] = (),
    source: Path | None = None,
) -> Iterator[EngineCloud]:
    """Provide a cloud with the images of `engines`; `options` are those of `ringstack up`.

    `source` is the tree of another release, with its tests, on which the cloud starts.
    """
    find_system_tools()
    with tool_install.install_lock():
        compute_prerequisites.install()
    tool_install.debian(lambda: set() if shutil.which("nbdfuse") else {"libnbd-bin", "fuse3"})
    cloud = EngineCloud(directory / "data", qemu=qemu)
    if source:
        # An old release has the directory at its earlier path.
        cloud.inside = ("env", f"PYTHONPATH={source}:{source}/tests/support/namespace_site")
    try:
        cloud.up(*options, guests=True)
        default_resources.wait_for_host(cloud.installation)
        for engine in engines:
            cloud.add_image(engine)
        yield cloud
    finally:
        cloud.end()
