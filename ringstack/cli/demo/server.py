"""Server part of the demo: boot a server from an image and attach a volume.

The demo waits for the login prompt and connects by SSH over a floating IP. The guest formats and
mounts a volume, and the demo snapshots the volume and saves a screenshot. Each step is printed with
its duration.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import click

from computed.hostsync.agent_client import AgentClient
from core.errors import NotFound, Refused, Unavailable, failure_reason
from core.installation import Installation
from core.real import RealEnv
from ringstack.cli.api_client import Body, OpenStack, poll_until
from ringstack.cli.cloud.default_resources import IMAGE, PRIVATE, PUBLIC

NAME = "demo"
FLAVOR = "tiny"
BOOT_TIMEOUT_S = 120.0
STEP_TIMEOUT_S = 60.0
SSH_CONNECT_TIMEOUT_S = 20
PROMPT = "login:"
COMPUTE, NETWORK, VOLUME = "/compute/v2.1", "/network/v2.0", "/volume/v3"


@contextlib.contextmanager
def step(title: str) -> Iterator[None]:
    """Print the title and duration of a step when it completes."""
    began = time.monotonic()
    yield
    click.echo(f"  {title:<58} {time.monotonic() - began:6.2f} s")


async def run_server_demo(installation: Installation, screenshot_path: Path) -> None:
    """Run the server demo and then delete its resources.

    Raises:
        RingstackError: A step failed.
    """
    cloud = OpenStack(installation)
    await cloud.log_in()
    click.echo("\nBooting a server from an image on the ring")
    with tempfile.TemporaryDirectory() as directory:
        demo = ServerDemo(installation, cloud, Path(directory))
        try:
            await demo.run(screenshot_path)
        finally:
            await demo.remove()


class ServerDemo:
    """The demo server and its related resources."""

    def __init__(self, installation: Installation, cloud: OpenStack, directory: Path) -> None:
        self._installation = installation
        self._cloud = cloud
        self._key = directory / "key"
        self._created: list[str] = []  # API paths to delete, in reverse order.
        self._address = ""

    async def run(self, screenshot_path: Path) -> None:
        """Run all steps of the server demo."""
        with step("compute host is up"):
            host = self._installation.config().node
            await poll_until(
                lambda: self._cloud.host_is_up(host), "compute host startup", STEP_TIMEOUT_S
            )
        with step("key pair created, server requested"):
            server = await self._create()
        with step("server is ACTIVE (nothing was copied)"):
            await poll_until(lambda: self._is_active(server["id"]), "server boot", STEP_TIMEOUT_S)
        with step("guest has booted to its login prompt"):
            await poll_until(
                lambda: self._has_login_prompt(server["id"]), "guest boot", BOOT_TIMEOUT_S
            )
        with step("floating IP accepts SSH connections"):
            await self._add_floating_ip(server["id"])
            await poll_until(self._accepts_ssh, "SSH", STEP_TIMEOUT_S)
        with step("volume attached"):
            volume_id = await self._attach(server["id"])
            disk = await poll_until(self._find_disk, "guest disk detection", STEP_TIMEOUT_S)
        with step("volume formatted and mounted by the guest"):
            await self._ssh(f"mkfs.ext4 -q /dev/{disk} && mount /dev/{disk} /mnt")
            await self._ssh("echo ringstack > /mnt/greeting && sync && cat /mnt/greeting")
        with step("volume snapshotted"):
            await self._snapshot(volume_id)
        with step(f"screen saved to {screenshot_path}"):
            await self._save_screenshot(server["id"], screenshot_path)

    async def _create(self) -> Body:
        pair = {"keypair": {"name": f"{NAME}-{os.getpid()}"}}
        keypair = (await self._cloud.call("POST", f"{COMPUTE}/os-keypairs", pair))["keypair"]
        self._created.append(f"{COMPUTE}/os-keypairs/{keypair['name']}")
        self._key.write_text(keypair["private_key"])
        self._key.chmod(0o600)
        server = {
            "name": NAME,
            "imageRef": await self._find_id("/image/v2/images", "images", IMAGE),
            "flavorRef": await self._find_id(f"{COMPUTE}/flavors", "flavors", FLAVOR),
            "networks": [{"uuid": await self._find_id(f"{NETWORK}/networks", "networks", PRIVATE)}],
            "key_name": keypair["name"],
        }
        body = await self._cloud.call("POST", f"{COMPUTE}/servers", {"server": server})
        self._created.append(f"{COMPUTE}/servers/{body['server']['id']}")
        return dict(body["server"])

    async def _find_id(self, path: str, kind: str, name: str) -> str:
        find = self._cloud.find_by_name if kind == "flavors" else self._cloud.find_default
        resource = await find(path, kind, name)
        if resource is None:
            raise NotFound("NoSuchThing", f"the cloud has no {name} among its {kind}")
        return str(resource["id"])

    async def _is_active(self, server_id: str) -> bool | None:
        server = (await self._cloud.call("GET", f"{COMPUTE}/servers/{server_id}"))["server"]
        if server["status"] == "ERROR":
            raise Refused(
                "Server",
                str(server.get("fault", {}).get("message", "the resource is in an error state")),
            )
        return True if server["status"] == "ACTIVE" else None

    async def _has_login_prompt(self, server_id: str) -> bool | None:
        action = {"os-getConsoleOutput": {"length": 20}}
        path = f"{COMPUTE}/servers/{server_id}/action"
        return True if PROMPT in (await self._cloud.call("POST", path, action))["output"] else None

    async def _add_floating_ip(self, server_id: str) -> None:
        ports = await self._cloud.call("GET", f"{NETWORK}/ports?device_id={server_id}")
        body = {
            "floating_network_id": await self._find_id(f"{NETWORK}/networks", "networks", PUBLIC),
            "port_id": ports["ports"][0]["id"],
        }
        response = await self._cloud.call("POST", f"{NETWORK}/floatingips", {"floatingip": body})
        self._created.append(f"{NETWORK}/floatingips/{response['floatingip']['id']}")
        self._address = str(response["floatingip"]["floating_ip_address"])

    async def _ssh(self, command: str) -> str:
        """Run a command in the guest and return its output, or raise Unavailable."""
        options = (
            *("StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null", "BatchMode=yes"),
            # A busy, emulated guest needs seconds for its banner. `-q` would also hide errors.
            *(f"ConnectTimeout={SSH_CONNECT_TIMEOUT_S}", "LogLevel=ERROR"),
        )
        process = await asyncio.create_subprocess_exec(
            *("ssh", "-i", str(self._key), *(f"-o{option}" for option in options)),
            *(f"root@{self._address}", command),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        try:
            async with asyncio.timeout(STEP_TIMEOUT_S):
                output, error_output = await process.communicate()
        except TimeoutError:
            process.kill()
            raise Unavailable("Ssh", f"`{command}` timed out in the guest") from None
        if process.returncode:
            reason = failure_reason(process.returncode, error_output.decode(errors="replace"))
            raise Unavailable("Ssh", f"`{command}` failed over SSH to {self._address}: {reason}")
        return output.decode()

    async def _accepts_ssh(self) -> bool | None:
        try:
            return True if await self._ssh("hostname") else None
        except Unavailable:
            return None

    async def _attach(self, server_id: str) -> str:
        path = f"{VOLUME}/volumes"
        response = await self._cloud.call("POST", path, {"volume": {"name": NAME, "size": 1}})
        volume_id = str(response["volume"]["id"])
        self._created.append(f"{path}/{volume_id}")

        async def has_status(status: str) -> bool | None:
            current_status = (await self._cloud.call("GET", f"{path}/{volume_id}"))["volume"][
                "status"
            ]
            return True if current_status == status else None

        await poll_until(lambda: has_status("available"), "volume creation", STEP_TIMEOUT_S)
        attachments = f"{COMPUTE}/servers/{server_id}/os-volume_attachments"
        body = {"volumeAttachment": {"volumeId": volume_id}}
        await self._cloud.call("POST", attachments, body)
        await poll_until(lambda: has_status("in-use"), "volume attachment", STEP_TIMEOUT_S)
        self._created.append(f"{attachments}/{volume_id}")
        return volume_id

    async def _find_disk(self) -> str | None:
        """Return the guest's device name for the attached volume, or None if absent."""
        names = (await self._ssh("ls /sys/block")).split()
        disks = sorted(name for name in names if name.startswith("vd"))
        return disks[-1] if len(disks) > 1 else None

    async def _snapshot(self, volume_id: str) -> None:
        body = {"snapshot": {"volume_id": volume_id, "name": NAME, "force": True}}
        snapshot = (await self._cloud.call("POST", f"{VOLUME}/snapshots", body))["snapshot"]
        path = f"{VOLUME}/snapshots/{snapshot['id']}"
        self._created.append(path)

        async def done() -> bool | None:
            status = (await self._cloud.call("GET", path))["snapshot"]["status"]
            return True if status == "available" else None

        await poll_until(done, "snapshot creation", STEP_TIMEOUT_S)

    async def _save_screenshot(self, server_id: str, screenshot_path: Path) -> None:
        """Fetch a screenshot from the host's agent and save it."""
        agents = AgentClient(RealEnv(), self._installation)
        screen = await agents.screenshot(self._installation.config().node, server_id)
        await asyncio.to_thread(screenshot_path.write_bytes, screen)

    async def remove(self) -> None:
        """Delete all created resources, newest first."""
        for path in reversed(self._created):

            async def gone(path: str = path) -> bool | None:
                try:
                    await self._cloud.call("DELETE", path)
                except NotFound:
                    return True
                # A resource that is being deleted may still use it.
                except (Refused, Unavailable):
                    return None
                return None

            await poll_until(gone, f"deletion of {path}", STEP_TIMEOUT_S)
