"""The workload of the bare-metal service: a machine behind sushy-emulator's Redfish API.

The emulated machine has a power state but boots nothing, so this workload deploys no image.
"""

from __future__ import annotations

import socket
import subprocess
from pathlib import Path

import bcrypt
import requests

from ringstack.baremetal_lab import emulators
from sim.chaos.network import HUB_ADDRESS
from tests.lifecycle.clients import TIMEOUT_S
from tests.lifecycle.tenant import State, Tenant, new_secret
from tests.lifecycle.waiting import until
from tests.support import tool_install

NODES = "/baremetal/v1/nodes"
SYSTEM_ID = "5b1f0c52-7d0e-4c43-9a55-0f6e3c1d2a90"


def _start_controller(directory: Path, password: str) -> str:
    """Start an emulator with HTTPS, which ends with the lab's network, and return its URL."""
    certificate, key = directory / "redfish.crt", directory / "redfish.key"
    tool_install.run(
        *("openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=controller"),
        *("-addext", f"subjectAltName=IP:{HUB_ADDRESS}", "-keyout", key, "-out", certificate),
    )
    users, config = directory / "redfish.users", directory / "redfish.conf"
    users.write_bytes(b"admin:" + bcrypt.hashpw(password.encode(), bcrypt.gensalt(4)))
    port = emulators.free_port(socket.SOCK_STREAM)
    settings = {
        "LISTEN_IP": HUB_ADDRESS,
        "LISTEN_PORT": port,
        "SSL_CERT": str(certificate),
        "SSL_KEY": str(key),
        "AUTH_FILE": str(users),
        "STATE_DIR": str(directory),
        "FAKE_SYSTEMS": [{"uuid": SYSTEM_ID, "name": "rack", "power_state": "Off", "nics": []}],
    }
    config.write_text("".join(f"SUSHY_EMULATOR_{name} = {settings[name]!r}\n" for name in settings))
    program, log = emulators.ENVIRONMENT / "bin/sushy-emulator", directory / "redfish.log"
    with log.open("wb") as output:
        command = ("setsid", "--fork", program, "--fake", "--config", config)
        subprocess.run(command, stdout=output, stderr=output, check=True)
    until(lambda: "Running on" in log.read_text(), "the start of the Redfish emulator")
    return f"https://{HUB_ADDRESS}:{port}"


def _distribute_certificate(tenant: Tenant) -> str:
    """Copy the controller's certificate to every node, and return its path there."""
    path = f"/etc/ssl/{tenant.name}-redfish.crt"
    for endpoint in tenant.endpoints:
        endpoint.node.write_file(path, (tenant.directory / "redfish.crt").read_bytes())
    return path


def create_node(tenant: Tenant) -> State:
    """Enroll the machine twice. Only the first record trusts the controller's certificate."""
    password = new_secret()
    url = _start_controller(tenant.directory, password)
    login = {"redfish_address": url, "redfish_username": "admin", "redfish_password": password}
    trusting, distrusting = (
        f"{NODES}/{tenant.admin.create(NODES, '', driver='redfish', driver_info=info)['uuid']}"
        for info in (login | {"redfish_verify_ca": _distribute_certificate(tenant)}, login)
    )
    tenant.admin.call("PUT", f"{trusting}/states/provision", {"target": "manage"})
    tenant.admin.wait_for(trusting, "manageable", "provision_state")
    return {"path": trusting, "distrusting": distrusting, "url": url, "password": password}


def verify_node(tenant: Tenant, state: State) -> None:
    """Switch the power with the stored password, which an unverified controller never receives."""
    ca_file, admin = str(tenant.directory / "redfish.crt"), tenant.admin
    _distribute_certificate(tenant)

    def is_on() -> bool:
        url, login = f"{state['url']}/redfish/v1/Systems/{SYSTEM_ID}", ("admin", state["password"])
        system = requests.get(url, auth=login, verify=ca_file, timeout=TIMEOUT_S).json()
        return bool(system["PowerState"] == "On")

    was_on = is_on()
    target = "power off" if was_on else "power on"
    admin.wait_for(state["path"], None, "reservation")
    admin.call("PUT", f"{state['path']}/states/power", {"target": target})
    node = admin.wait_for(state["path"], None, "target_power_state")
    assert (node["power_state"], node["last_error"], is_on()) == (target, None, not was_on)
    response = admin.request("GET", f"{state['distrusting']}/management/boot_device")
    assert not response.ok
    assert "certificate" in response.text.lower()
