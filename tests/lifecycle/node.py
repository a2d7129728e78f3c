"""An operator's view of one machine, with Ringstack from the Debian package or from a clone."""

from __future__ import annotations

import abc
import json
import os
import shutil
import sys
import tempfile
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from core.installation import Installation
from ringstack.image_builder import image as guest_image
from ringstack.machine import packaged
from ringstack.noded.database_cluster.record import read_record
from ringstack.noded.database_cluster.seat_files import seat_directory
from sim.chaos.rolling_upgrade import program_at
from tests.lifecycle import backports
from tests.lifecycle.container import TIMEOUT_S, Container
from tests.lifecycle.waiting import until
from tests.support import tool_install
from tests.support.releases import PREVIOUS_RELEASE, ROOT

DATA = packaged.DATA
DISK = "/srv/ringstack/disk1"  # An empty directory for a device outside `DATA`.
UNITS = ("ringstack.service", "ringstack-agents.service")
SQLITE_CLIENT = """
import sqlite3, sys
for (value,) in sqlite3.connect(sys.argv[1], uri=True).execute(sys.argv[2]):
    print(value)
"""
CACHE = Path("~/.cache/ringstack/releases").expanduser()


def clone_previous_release() -> Path:
    """Return a cached clone of the previous release. This repository needs its full history."""
    source = CACHE / f"{PREVIOUS_RELEASE}-{backports.DIGEST}" / "source"
    if not source.exists():
        source.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=source.parent) as scratch:
            clone = Path(scratch, "clone")
            tool_install.run("git", "clone", "--no-checkout", ROOT, clone)
            tool_install.run("git", "-C", clone, "checkout", PREVIOUS_RELEASE)
            backports.apply(clone)
            clone.rename(source)
    return source


class Node(Container, abc.ABC):
    """A machine whose commands follow docs/operations/install.md for one installation method."""

    @staticmethod
    @abc.abstractmethod
    def build(source: Path, directory: Path) -> Path:
        """Return the installable form of a clone. New files go into `directory`."""

    @abc.abstractmethod
    def install(self, release: Path) -> None:
        """Install a result of `build` on an empty machine, without starting the cloud."""

    @abc.abstractmethod
    def upgrade(self, release: Path) -> None:
        """Replace the release of a running node with a result of `build`."""

    @abc.abstractmethod
    def start(self) -> None:
        """Start the node, unless it is running."""

    @abc.abstractmethod
    def stop(self) -> None:
        """Stop the node and its guests."""

    @classmethod
    def build_previous_release(cls) -> Path:
        """Return the result of `build` for the previous release, which is cached."""
        source = clone_previous_release()
        link = source.with_name(cls.__name__)
        if not link.exists():
            link.symlink_to(cls.build(source, source.parent))
        return link.resolve()

    def ringstack(self, *arguments: str | Path) -> str:
        """Run `sudo ringstack ...`, assert that it succeeds, and return its standard output."""
        return self.run("ringstack", *arguments)

    def json(self, *arguments: str) -> Any:
        """Run a command with `--json`, and parse its output."""
        return json.loads(self.ringstack(*arguments, "--json"))

    def variables(self) -> dict[str, str]:
        """Return the variables of `ringstack env`."""
        return dict(json.loads(self.ringstack("env", "--format", "json")))

    def succeeds(self, *arguments: str) -> bool:
        """Return True if `ringstack ...` exits with status 0."""
        return self.attempt("ringstack", *arguments).returncode == 0

    def database_directory(self) -> Path:
        """Return the directory of a controller's PostgreSQL and etcd files."""
        record = read_record(Installation(self.path(DATA)))
        assert record is not None
        return seat_directory(Installation(DATA), record)

    def query(self, sql: str) -> list[str]:
        """Return the values of a query with one column, from the cloud's live database."""
        url = Installation(self.path(DATA)).config().database
        if url:
            login = f"{unquote(url.partition('dsn=')[2])}&user=ringstack&dbname=ringstack"
            return self.run("psql", "-XAtc", sql, login).split()
        return self.run(
            "python3", "-c", SQLITE_CLIENT, f"file:{DATA}/cloud.db?mode=ro", sql
        ).split()

    def write_file(self, path: str, content: bytes) -> str:
        """Create a file that all users of the machine can read, and return `path`."""
        self.path(path).write_bytes(content)
        self.path(path).chmod(0o644)
        return path

    def check_file_access(self) -> None:
        """Assert that no daemon has logged an error that the sandbox or a file's owner causes."""
        script = f"cat {DATA}*/logs/*.log; journalctl -u ringstack -u ringstack-agents"
        logs = self.run("sh", "-ec", script)
        assert "No module named" not in logs, "A process outlived the files of its release."
        for error in ("Read-only file system", "Permission denied", "Operation not permitted"):
            lines = [line for line in logs.splitlines() if error in line]
            assert not lines, f"A daemon on {self.name} was denied access: {lines[0]}"

    def save_logs(self, parent: Path) -> None:
        """Copy the journal and the logs of the daemons and the guests to a new subdirectory."""
        target = Path(tempfile.mkdtemp(prefix=f"{self.name}-", dir=parent))
        (target / "journal.log").write_text(self.run("journalctl", "--no-pager"))
        for pattern in ("logs/*.log", "compute/m/**/*.log"):
            for path in self.path(DATA.parent).glob(f"{DATA.name}*/{pattern}"):
                with (target / path.name).open("ab") as saved:
                    saved.write(path.read_bytes())


class PackageNode(Node):
    """A node whose systemd runs the units of the Debian package, with their sandbox."""

    @staticmethod
    def build(source: Path, directory: Path) -> Path:
        tool_install.run("env", "COMPRESSION=gzip", source / "deploy/debian/build.sh")
        (package,) = source.glob("build/packages/*.deb")
        return Path(shutil.copy(package, directory))

    def install(self, release: Path) -> None:
        self._install_package(release)
        self.run("install", "-d", "-o", packaged.USER, "-g", packaged.USER, DISK)
        drop_in = self.path("/etc/systemd/system/ringstack.service.d/override.conf")
        drop_in.parent.mkdir()
        drop_in.write_text("[Service]\nReadWritePaths=/srv/ringstack\n")
        # The machine cannot download the kernel of the default image.
        cache = self.path(packaged.HOME) / guest_image.CACHE.relative_to("~")
        cache.mkdir(parents=True)
        shutil.copy(guest_image.kernel_package(guest_image.CACHE.expanduser()), cache)
        self.run("chown", "--recursive", f"{packaged.USER}:", packaged.HOME)

    def upgrade(self, release: Path) -> None:
        before = self._unit_values("InvocationID")
        self._install_package(release)
        # Both units restart, so that the guests shut down before their disks disappear.
        self._wait_for_units()
        assert before.isdisjoint(self._unit_values("InvocationID"))
        verification = self.attempt("systemd-analyze", "verify", "--man=no", *UNITS)
        assert verification.stdout + verification.stderr == ""

    def reboot(self) -> None:
        super().reboot()
        self._wait_for_units()
        # A guest that outlives its unit loses its disks, and with them its unsynced data.
        assert "remains running after unit stopped" not in self.run("journalctl", "--boot=-1")

    def _unit_values(self, name: str) -> set[str]:
        return set(self.run("systemctl", "show", "--value", "--property", name, *UNITS).split())

    def _wait_for_units(self) -> None:
        """Wait for systemd, and assert that both units run with their users and their sandbox."""
        until(lambda: self._unit_values("Job") == set(), "the start of the units", TIMEOUT_S)
        assert self._unit_values("ActiveState") == {"active"}, self.run("journalctl", "-n", "40")
        service, agents = self.run("systemctl", "show", "--value", "-p", "MainPID", *UNITS).split()
        users = [self.run("ps", "-o", "user:20=", pid).strip() for pid in (service, agents)]
        assert users == [packaged.USER, "root"]
        assert os.statvfs(self.path(f"/proc/{service}/root/var/lib")).f_flag & os.ST_RDONLY

    def _install_package(self, release: Path) -> None:
        self.run("dpkg", "--install", self.write_file("/tmp/ringstack.deb", release.read_bytes()))

    def start(self) -> None:
        self.run("systemctl", "enable", "--now", "--no-block", "ringstack")
        self._wait_for_units()

    def stop(self) -> None:
        self.run("systemctl", "stop", "ringstack")
        assert self._unit_values("ActiveState") == {"inactive"}


class SourceNode(Node):
    """A node that root runs from a clone, with the libraries of this virtual environment."""

    @staticmethod
    def build(source: Path, directory: Path) -> Path:
        packages = (path.parent for path in source.glob("*/__init__.py"))
        tool_install.run(sys.executable, "-m", "compileall", "-q", *packages)
        return source

    def install(self, release: Path) -> None:
        command = self.path("/usr/local/bin/ringstack")
        variables = f"PYTHONPATH='{release}' RINGSTACK_DATA={DATA}"
        module = program_at(release).module
        command.write_text(f"#!/bin/sh\n{variables} exec '{sys.executable}' -m {module} \"$@\"\n")
        command.chmod(0o755)
        # As in `make setup`.
        self.run(sys.executable, "-m", "ringstack.machine.compute_prerequisites")
        self.run("mkdir", "--parents", DISK)

    def reboot(self) -> None:
        self.stop()
        super().reboot()
        self.start()

    def upgrade(self, release: Path) -> None:
        self.stop()
        self.install(release)
        self.start()

    def start(self) -> None:
        if not self.json("status")["running"]:
            self.ringstack("up", "--detach")

    def stop(self) -> None:
        self.ringstack("down")
