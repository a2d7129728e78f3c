"""A cloud that boots Debian guests, and SSH access to them."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any

import openstack

from tests.support import tool_install
from tests.support.images import debian_image
from tests.support.labs.two_node_lab import until
from tests.support.running_cloud import RunningCloud
from tests.system.cloud_files import credentials

TIMEOUT_S = 1200  # An emulated guest boots in a minute on an idle machine.
DISK_GB, SWAP_MB = 4, 64
SSH_OPTIONS = ("StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null", "BatchMode=yes")
SSH_OPTIONS += ("ConnectTimeout=30", "LogLevel=ERROR", "ServerAliveInterval=30")


class Cloud:
    """A cloud with the Debian image, a flavor with local disks and an SSH key."""

    def __init__(self, running: RunningCloud, directory: Path) -> None:
        self.api: Any = openstack.connect(
            **credentials(running), load_yaml_config=False, load_envvars=False
        )
        self.key = directory / "key"
        tool_install.run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.key)
        self.api.create_keypair("key", self.key.with_suffix(".pub").read_text())
        self.flavor = self.api.compute.create_flavor(
            name="debian", ram=512, vcpus=1, disk=DISK_GB, ephemeral=1, swap=SWAP_MB
        )
        self.image = self.api.image.create_image(
            "debian",
            filename=str(debian_image.image()),
            disk_format="qcow2",
            container_format="bare",
            hw_qemu_guest_agent="yes",
            os_require_quiesce="yes",
        )
        self.wait_for_image(self.image.id)

    def wait_for_image(self, image_id: str) -> None:
        until(lambda: self.api.image.get_image(image_id).status == "active", "image", TIMEOUT_S)

    def wait_for_volume(self, volume_id: str, status: str) -> None:
        volumes = self.api.block_storage
        until(lambda: volumes.get_volume(volume_id).status == status, "volume", TIMEOUT_S)


class Guest:
    """A server with a floating IP. The constructor returns when the guest accepts SSH."""

    def __init__(self, cloud: Cloud, name: str, user: str, **attributes: Any) -> None:
        self._cloud, self._user = cloud, user
        compute, network = cloud.api.compute, cloud.api.network
        private = [{"uuid": network.find_network("private").id}]
        self.server = compute.create_server(
            name=name, key_name="key", networks=private, **attributes
        )
        compute.wait_for_server(self.server, wait=TIMEOUT_S)
        (port,) = network.ports(device_id=self.server.id)
        self.fixed_ip = port.fixed_ips[0]["ip_address"]
        public_id = network.find_network("public").id
        floating = network.create_ip(floating_network_id=public_id, port_id=port.id)
        self._address = floating.floating_ip_address
        until(lambda: self.try_run("true").returncode == 0, f"SSH to {name}", TIMEOUT_S)

    def try_run(self, command: str) -> subprocess.CompletedProcess[str]:
        ssh = ["ssh", "-i", str(self._cloud.key), *(f"-o{option}" for option in SSH_OPTIONS)]
        arguments = [*ssh, f"{self._user}@{self._address}", command]
        return subprocess.run(
            arguments, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
        )

    def run(self, command: str) -> str:
        """Return the output of a shell command that must succeed."""
        result = self.try_run(command)
        assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
        return result.stdout.strip()

    def wait_for_cloud_init(self) -> str:
        """Return the data source, after checking that cloud-init finished without errors."""
        path = "/run/cloud-init/result.json"
        self.run(f"until [ -e {path} ]; do sleep 1; done")
        result = json.loads(self.run(f"cat {path}"))["v1"]
        assert result["errors"] == []
        return str(result["datasource"])

    def attach(self, volume_id: str) -> str:
        """Attach a volume and return the device path that the API reports."""
        api = self._cloud.api
        device = api.compute.create_volume_attachment(self.server, volume=volume_id).device
        self._cloud.wait_for_volume(volume_id, "in-use")
        return str(device)

    def device_of(self, volume_id: str) -> str:
        """Return the device path under which the guest sees a volume."""
        link = f"/dev/disk/by-id/virtio-{volume_id[:20]}"
        until(lambda: self.try_run(f"test -e {link}").returncode == 0, link, TIMEOUT_S)
        return self.run(f"readlink -f {link}")

    def delete(self) -> None:
        self._cloud.api.delete_server(self.server.id, wait=True, timeout=TIMEOUT_S)
