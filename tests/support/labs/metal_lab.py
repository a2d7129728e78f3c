"""A real cloud with `ringstack baremetal lab`, driven by `openstack baremetal`."""

from __future__ import annotations

import contextlib
import json
import sqlite3
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from ringstack.cli.api_client import Body
from ringstack.cli.cloud import default_resources
from ringstack.machine import compute_prerequisites
from ringstack.machine.privileges import find_system_tools
from ringstack.services.baremetal import tables
from tests.support import tool_install
from tests.support.labs.engine_cloud import EngineCloud, until

CLIENT_ENVIRONMENT = Path("~/.cache/ringstack/test-ironicclient").expanduser()
CLIENTS = ("python-openstackclient==10.5.0", "python-ironicclient==6.3.0")
NODES = "/baremetal/v1/nodes"
BOOT_TIMEOUT_S = 900
SSH_OPTIONS = (
    *("BatchMode=yes", "StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null"),
    *("LogLevel=ERROR", "ConnectTimeout=20", "IdentitiesOnly=yes"),
)


def client_directory() -> Path:
    """Return the directory of an `openstack` command that has the bare-metal plugin."""
    return tool_install.environment(CLIENT_ENVIRONMENT, *CLIENTS)


class MetalLab(EngineCloud):
    """A default cloud with a lab. A machine and its node have the same name and UUID."""

    def __init__(self, data: Path) -> None:
        super().__init__(data, qemu=True)
        self.key = data.parent / "key"
        if not self.key.exists():
            tool_install.run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.key)
        self.public_key = self.key.with_suffix(".pub").read_text().strip()

    def openstack(self, *arguments: str | Path) -> str:
        """Run `openstack` as the administrator, and return its output."""
        return self.run(client_directory() / "openstack", *arguments).stdout

    def machines(self) -> dict[str, Body]:
        """Return the rows of `lab status --json` by name."""
        rows = json.loads(self.command("baremetal", "lab", "status", "--json"))
        return {row["name"]: row for row in rows}

    def add_machine(self, *options: str, enroll: bool = True) -> str:
        """Add a machine with options of `lab start`, and return its name.

        Without `enroll`, the node is created by the commands that `lab start` prints.
        """
        count = len(self.machines()) + 1
        start = ("baremetal", "lab", "start", f"--machines={count}", *options)
        commands = self.command(*start, *(["--enroll"] if enroll else []))
        if not enroll:
            self.run("sh", "-ec", f'PATH="{client_directory()}:$PATH"\n{commands}')
        return f"lab-{count}"

    def node(self, name: str) -> Body:
        """Return a node."""
        return self.call("GET", f"{NODES}/{name}")

    def patch(self, name: str, path: str, value: Any) -> None:
        """Set a field of a node, such as `/instance_info/image_source`."""
        self.call("PATCH", f"{NODES}/{name}", [{"op": "add", "path": path, "value": value}])

    def provision(self, name: str, verb: str, **fields: Any) -> None:
        """Request a provisioning action, without waiting for it."""
        self.call("PUT", f"{NODES}/{name}/states/provision", {"target": verb, **fields})

    def wait_for(self, name: str, *states: str, timeout_s: float = BOOT_TIMEOUT_S) -> Body:
        """Return the node once it is in one of `states`. Fail early if it rests in another."""

        def arrived() -> Body | None:
            node = self.node(name)
            state = node["provision_state"]
            if state in states:
                # A failed node stays locked until its machine is powered off.
                return None if state.endswith("failed") and node["reservation"] else node
            is_resting = not node["target_provision_state"] or state.endswith(("failed", "error"))
            assert not is_resting, f"{state}: {node['last_error']}"
            return None

        try:
            return until(arrived, f"{name} to be {' or '.join(states)}", timeout_s)
        except AssertionError as error:
            error.add_note(self.serial_log(name)[-3000:])
            raise

    def make_available(self, name: str) -> None:
        """Manage and provide an enrolled node. The cleaning boots the machine once."""
        self.provision(name, "manage")
        self.wait_for(name, "manageable")
        self.provision(name, "provide")
        self.wait_for(name, "available")

    def config_drive(self) -> Body:
        """Return a config drive in JSON form that authorizes `self.key`."""
        return {"meta_data": {"public_keys": {"test": self.public_key}}}

    def serial_log(self, name: str) -> str:
        """Return the serial output of all boots of a machine."""
        path = self.data / "lab" / f"{name}.log"
        return path.read_text(errors="replace") if path.exists() else ""

    def machine_pid(self, name: str) -> int:
        """Return the PID of the QEMU of a machine that is powered on."""
        return int((self.data / "lab/run/qemu" / f"{name}.pid").read_text())

    def controller_pid(self, name: str = "redfish") -> int:
        """Return the PID of the Redfish emulator, or of a machine's IPMI emulator."""
        return int((self.data / "lab/controllers" / f"{name}.pid").read_text())

    def expire_wait(self, name: str) -> None:
        """Move the time limit of a node's wait state, which is 30 minutes, to the present."""
        statement = "UPDATE baremetal_job SET lease_us = 0 WHERE subject_id = ? AND kind = ?"
        with contextlib.closing(sqlite3.connect(self.data / "cloud.db", timeout=30)) as db, db:
            assert db.execute(statement, (self.node(name)["uuid"], tables.WAIT)).rowcount == 1

    def ssh(self, name: str, script: str, *, user: str = "root") -> str:
        """Run a script on a machine once it accepts `self.key`, and return the output."""
        address = self.machines()[name]["address"]
        command = ["ssh", *(f"-o{option}" for option in SSH_OPTIONS), "-i", str(self.key)]
        command.append(f"{user}@{address}")

        def accepts_key() -> bool:
            return not subprocess.run(
                [*command, "true"], capture_output=True, check=False
            ).returncode

        until(accepts_key, f"SSH on {name} ({address})", BOOT_TIMEOUT_S)
        return tool_install.run(*command, script)


@contextlib.contextmanager
def metal_lab(directory: Path) -> Iterator[MetalLab]:
    """Provide a default cloud, with the image `guest` and no machines yet. It requires root."""
    find_system_tools()
    with tool_install.install_lock():
        compute_prerequisites.install()
    cloud = MetalLab(directory / "data")
    try:
        cloud.up(guests=True)
        default_resources.wait_for_host(cloud.installation)
        yield cloud
    finally:
        cloud.end()
        for disk in cloud.data.glob("lab/*.raw"):
            disk.unlink()
