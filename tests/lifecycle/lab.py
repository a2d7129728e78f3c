"""The machines and the two networks of the life-cycle test.

Inside `running_lab`, the calling thread and its new threads and processes are in the clients'
network namespace. They reach the machines and the floating IPs, but no package registry.
"""

from __future__ import annotations

import contextlib
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from ringstack.baremetal_lab import emulators
from ringstack.image_builder import engine_image
from ringstack.noded.database_cluster import packages as database_packages
from sim.chaos.network import Network, ip
from tests.lifecycle.node import CACHE, Node
from tests.support import tool_install
from tests.support.images import debian_image
from tests.support.labs import ha_cleanup
from tests.support.labs.ha_lab import enter_hub
from tests.support.releases import ROOT

PUBLIC_GATEWAY = "172.24.4.1"  # The gateway of a new cloud's public subnet.
PUBLIC_BRIDGE = "br-ex"
HOST_TOOLS = {"systemd-nspawn": "systemd-container", "tcpdump": "tcpdump", "curl": "curl"}
# A minimal Debian, the packages of `ringstack ha install`, and those of `ringstack image build`.
MACHINE_PACKAGES = (
    *("systemd-sysv", "dbus", "procps", "python3"),
    *("postgresql", "etcd-server", "etcd-client", "mmdebstrap"),
)


def prepare_machines() -> Path:
    """Install this host's tools, and return the cached root directory of a new machine.

    A machine has only the packages that Ringstack declares, so a missing dependency fails the test.
    """
    tool_install.debian(lambda: {HOST_TOOLS[tool] for tool in HOST_TOOLS if not shutil.which(tool)})
    with tool_install.install_lock():
        database_packages.install(print, is_controller=True)
    emulators.install(print)
    control = (ROOT / "deploy/debian/control").read_text().replace("\n ", " ")
    fields = re.findall(r"(?m)^(?:Depends|Recommends):(.*)", control)
    declared = {entry.split()[0] for entry in ",".join(fields).split(",")}
    return debian_image.cached_root((*MACHINE_PACKAGES, *sorted(declared)))


def prepare_engine(source: Path, engine: str) -> None:
    """Cache the downloads of `ringstack image build ENGINE` for the release in a clone."""
    package = "ringstack.image_builder" if (source / "ringstack").exists() else "cli.guest"
    program = f"from {package} import engine_image; engine_image.ensure_files({engine!r}, print)"
    subprocess.run([sys.executable, "-c", program], cwd=source, check=True)


class Lab:
    """The machines that have power are `nodes`. Their logs go to the directory `logs`."""

    def __init__(self, node_type: type[Node], base: Path, directory: Path, logs: Path) -> None:
        self.network, self.logs = Network(), logs
        self.nodes: list[Node] = []
        self._node_type, self._base, self._directory = node_type, base, directory

    def add_machine(self) -> Node:
        """Boot a machine without Ringstack, and connect it to both networks."""
        # These directories replace downloads.
        shared = [ROOT, CACHE, Path("/etc/apt"), Path("/var/lib/apt/lists")]
        shared.append(database_packages.PATRONI_ENVIRONMENT)
        shared += {Path(sys.prefix), Path(sys.base_prefix)} - {Path("/usr")}
        shared += Path("/usr/bin").glob("mvn")  # Spark's build requires it, even with a cache.
        caches = engine_image.CACHE.expanduser().parent
        node = self._node_type(self.network, self._directory, self._base, shared, caches)
        self.nodes.append(node)
        hub, namespace = self.network.hub, self.network.namespace(node.number)
        cable = f"public{node.number}"
        ip(f"-n {namespace} link add {PUBLIC_BRIDGE} up type bridge")
        peer = f"peer name {cable} netns {hub}"
        ip(f"-n {namespace} link add eth1 up master {PUBLIC_BRIDGE} type veth {peer}")
        ip(f"-n {hub} link set {cable} master public up")
        return node

    def destroy(self, node: Node) -> None:
        """Cut the power of a machine permanently."""
        self.nodes.remove(node)
        try:
            node.save_logs(self.logs)
        finally:
            node.power_off()


@contextlib.contextmanager
def running_lab(node_type: type[Node], base: Path, logs: Path) -> Iterator[Lab]:
    """Provide a lab without machines. `base` is the result of `prepare_machines`."""
    with contextlib.ExitStack() as stack:
        directory = Path(tempfile.mkdtemp(prefix="lifecycle-", dir="/var/tmp"))
        stack.enter_context(ha_cleanup.guard(directory))
        lab = Lab(node_type, base, directory, logs)
        lab.network.start()
        enter_hub(lab.network, stack)
        ip("link add public up address 02:00:00:00:01:01 type bridge")
        # A bridge would otherwise change its address when a machine is added.
        ip("link set br0 address 02:00:00:00:01:02")
        ip(f"address add {PUBLIC_GATEWAY}/24 dev public")
        try:
            yield lab
        finally:
            for node in lab.nodes:
                stack.callback(lab.destroy, node)
