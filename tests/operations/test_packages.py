"""The Debian package and the OCI image, installed and run as an operator would."""

from __future__ import annotations

import contextlib
import json
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import openstack
import pytest
from msgspec.structs import replace

from core.installation import Installation
from core.runtime.netns import host_namespace, list_namespaces
from ringstack.image_builder import image as guest_image
from ringstack.machine import compute_prerequisites
from ringstack.machine.privileges import find_system_tools
from tests.support import packages, tool_install
from tests.support.images import debian_image
from tests.support.labs.two_node_lab import until
from tests.support.packages import SplitCloud, as_user, chroot_command, in_root, s3_client
from tests.system.cloud_files import credentials
from tests.system.debian_guests import TIMEOUT_S, Guest

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.filterwarnings("ignore::PendingDeprecationWarning", "ignore::DeprecationWarning"),
]
DATA = "/var/lib/ringstack"


@pytest.fixture(scope="module")
def package(tmp_path_factory: pytest.TempPathFactory) -> Path:
    find_system_tools()
    return packages.build("debian", "*.deb", tmp_path_factory.mktemp("package"))


def apt_install(root: Path, package: Path) -> str:
    """Install a package file and its dependencies in a root, and return the output."""
    shutil.copy(package, root / "tmp/ringstack.deb")
    command = "DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends"
    return in_root(root, f"apt-get update; {command} /tmp/ringstack.deb; rm /tmp/*.deb")


def older_version(package: Path, directory: Path) -> Path:
    """Return a copy of the package with a lower version and an additional module."""
    tree, older = directory / "older", directory / "older.deb"
    tool_install.run("dpkg-deb", "--raw-extract", package, tree)
    tool_install.run("sed", "-i", "s/^Version: .*/Version: 0.0.1/", tree / "DEBIAN/control")
    (tree / "usr/lib/ringstack/obsolete.py").touch()
    tool_install.run("dpkg-deb", "-Znone", "--build", tree, older)
    shutil.rmtree(tree)
    return older


@contextlib.contextmanager
def service_in(root: Path, variables: list[str]) -> Iterator[Any]:
    """Run the command of the installed unit as its user, and yield an S3 client."""
    unit = (root / "lib/systemd/system/ringstack.service").read_text()
    command = unit.partition("\nExecStart=")[2].partition("\n")[0].split()
    arguments = ("NOTIFY_SOCKET=/run/notify", *variables, *as_user("ringstack"), *command)
    with packages.notified_service(chroot_command(root, *arguments), root / "run/notify"):
        yield s3_client(json.loads(in_root(root, "ringstack env --format json")))


def test_package_installs_upgrades_and_purges(package: Path, tmp_path: Path) -> None:
    root = tmp_path / "root"
    debian_image.copy_root((), root)
    assert "systemctl enable --now ringstack" in apt_install(root, older_version(package, tmp_path))
    libraries = in_root(root, "find /usr/lib/ringstack -name '*.cpython-*.so' -exec ldd {} +")
    assert "not found" not in libraries
    assert "systemctl start ringstack" in in_root(root, "! ringstack up")
    in_root(root, "ringstack config set proxy_count 1")
    assert "proxy_count = 1" in in_root(root, "cat /etc/ringstack/ringstack.toml")

    variables = packages.port_variables()
    with service_in(root, variables) as s3:
        s3.create_bucket(Bucket="kept")
        s3.put_object(Bucket="kept", Key="object", Body=b"contents", ServerSideEncryption="AES256")
        assert "systemctl stop ringstack" in in_root(root, "! ringstack down")
        in_root(root, "ringstack token-key rotate; ringstack fsck; ringstack backup create")
        assert "servers: not on this machine" in in_root(root, "ringstack doctor")
        advice = in_root(root, f"! {' '.join(as_user(65534))} ringstack status")
        assert "sudo ringstack status" in advice
    assert in_root(root, f"find {DATA} ! -user ringstack") == ""

    apt_install(root, package)
    assert not (root / "usr/lib/ringstack/obsolete.py").exists()
    with service_in(root, variables) as s3:
        assert s3.get_object(Bucket="kept", Key="object")["Body"].read() == b"contents"
    assert in_root(root, "dpkg --verify ringstack | grep -v /usr/share/doc || true") == ""

    listing = f"find {DATA} -type f -exec md5sum {{}} + | sort"
    before = in_root(root, listing)
    assert f"{DATA}         settings, keys" in in_root(root, "dpkg --purge ringstack")
    assert in_root(root, listing) == before
    assert in_root(root, "find /usr /etc -name '*ringstack*'") == ""


def test_package_has_no_trace_of_the_build_machine(package: Path, tmp_path: Path) -> None:
    tool_install.run("dpkg-deb", "--raw-extract", package, tmp_path / "tree")
    search = subprocess.run(["grep", "-rlF", f"{packages.SOURCE}/", tmp_path / "tree"], check=False)
    assert search.returncode == 1
    (harness,) = tmp_path.glob("tree/usr/lib/ringstack/lib/*/site-packages")
    assert [*harness.rglob("direct_url.json"), *tmp_path.rglob("pip.conf")] == []
    assert list(harness.glob("ringstack/cli/__pycache__/main.*.pyc"))
    assert (harness / "ringstack/dashboard/docs/index.md").is_file()
    shipped = [path.parent.name for path in packages.SOURCE.glob("*/__init__.py")]
    sources = (path for name in shipped for path in (packages.SOURCE / name).rglob("*.*"))
    names = (path.relative_to(packages.SOURCE) for path in sources)
    missing = [name for name in names if not (harness / name).exists()]
    assert [name for name in missing if name.suffix not in {".md", ".pyc"}] == []


class Host:
    """A split cloud with an SSH key, in the form that `Guest` needs."""

    def __init__(self, cloud: SplitCloud) -> None:
        self.cloud = cloud
        self.api: Any = openstack.connect(
            **credentials(cloud), load_yaml_config=False, load_envvars=False
        )
        self.key = cloud.data.with_name("key")
        tool_install.run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.key)
        self.public_key = self.key.with_suffix(".pub").read_text()
        self.api.create_keypair("key", self.public_key)


@pytest.fixture(scope="module")
def host(package: Path) -> Iterator[Any]:
    with tool_install.install_lock():
        compute_prerequisites.install()
        guest_image.install_tools()
    with tempfile.TemporaryDirectory() as directory:
        Path(directory).chmod(0o755)
        cloud = SplitCloud(package, Path(directory))
        try:
            output = cloud.up("--devices", "1", guests=True)
            assert "image guest" in output, output
            yield Host(cloud)
        finally:
            cloud.end()
        assert list_namespaces(host_namespace(Installation(cloud.agents_data))) == []


def has_restarted(cloud: SplitCloud, name: str, old_pid: int) -> bool:
    rows = cloud.processes()
    return any(row["name"] == name and row["ready"] and row["pid"] != old_pid for row in rows)


def test_server_runs_with_root_agents_and_survives_restarts(host: Any) -> None:
    cloud, compute = host.cloud, host.api.compute
    image, flavor = host.api.image.find_image("guest"), compute.find_flavor("tiny")
    guest = Guest(host, "split", "root", image_id=image.id, flavor_id=flavor.id)
    owners = {row["name"]: Path(f"/proc/{row['pid']}").stat().st_uid for row in cloud.processes()}
    root_processes = {name for name, owner in owners.items() if not owner}
    assert root_processes == {"agents", "network", "compute", "libvirtd"}
    assert compute.get_server_console_output(guest.server)["output"]
    assert "compute: is running" in cloud.command("doctor")
    assert cloud.command("logs", "compute")
    assert tool_install.run("find", cloud.data, "-uid", "0") == ""

    boot_id, agent = guest.run("cat /proc/sys/kernel/random/boot_id"), cloud.pid("compute")
    cloud.agent_supervisor.send_signal(signal.SIGHUP)
    until(lambda: has_restarted(cloud, "compute", agent), "reload of the agents", TIMEOUT_S)
    write = "echo kept >/root/file && sync && cat /proc/sys/kernel/random/boot_id"
    assert guest.run(write) == boot_id

    agent = cloud.pid("network")
    installation = Installation(cloud.data)
    installation.write_config(replace(installation.config(), lifecycle_day_s=1000))
    until(lambda: has_restarted(cloud, "network", agent), "restart of the agent", TIMEOUT_S)
    until(lambda: has_restarted(cloud, "compute", 0), "start of the compute agent", TIMEOUT_S)
    guest.delete()
