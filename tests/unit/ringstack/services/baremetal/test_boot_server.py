"""The boot server's scripts, tokens and downloads, with the real conductor in virtual time."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

from core.auth.identity import Identity
from core.http.server import Request
from core.rpc.service_server import caller_of, read_response_body, request_of
from core.rpc.service_wire import CallHead
from ringstack.services.baremetal import states, tables
from ringstack.services.baremetal.boot import files, script, server
from ringstack.services.baremetal.conductor import ramdisk
from tests.support.conductor_harness import MAC, ConductorHarness, conductor_harness

pytestmark = pytest.mark.long

REPORT = (
    b"cpu\t2\tx86_64\t\t\t\nmemory\t1\t1024\nsystem\t\t\t\t\nfirmware\t\t\t\nboot\tbios\t\n"
    b"disk\t/dev/sda\t8589934592\t0\t\t\t\t\t\t\n"
)


class Relay:
    """The boot relay for a node that waits for its deployment."""

    def __init__(self, cloud: ConductorHarness) -> None:
        async def authenticate(request: Request) -> Identity | None:
            return caller_of(request)

        policy = cloud.context.policy(server.POLICY)
        self.cloud, self._app = cloud, server.API.create_app(cloud.metal, authenticate, "", policy)
        cloud.machine.is_silent = True
        instance_info = {"image_source": cloud.image_id}
        cloud.update(provision_state=states.AVAILABLE, instance_info=instance_info)
        cloud.start("active", config_drive={"user_data": "private text"})
        cloud.settle(states.DEPLOY_WAIT)
        self.token = str(ramdisk.boot_token(cloud.metal, cloud.node))
        self.port_id = cloud.table(tables.port)[0]["boot_vif_id"]

    def send(self, name: str, body: bytes = b"", span: str = "0-2097151") -> tuple[int, bytes]:
        """Forward a request, and return the response's status and body."""
        headers = {"X-Boot-Token": self.token, "X-Boot-Host": "10.77.0.2", "Range": f"bytes={span}"}
        target = f"/baremetal-boot/ports/{self.port_id}/{name}"
        head = CallHead("POST" if body else "GET", target, tuple(headers.items()))

        async def run() -> tuple[int, bytes]:
            response = await self._app.handle(request_of(head, body))
            return response.status, await read_response_body(response)

        reply: tuple[int, bytes] = self.cloud.run(run())
        return reply


@pytest.fixture
def relay(tmp_path: Path) -> Iterator[Relay]:
    with conductor_harness(tmp_path) as cloud:
        yield Relay(cloud)


def test_the_installer_is_offered_only_until_its_token_is_used(relay: Relay) -> None:
    with mock.patch.object(files, "boot_image"):
        installer = relay.send("boot.ipxe")[1].decode()
        assert f"kernel http://10.77.0.2/{relay.token}/kernel " in installer
        assert MAC in installer
        assert relay.send("task", REPORT)[1].startswith(b"deploy /dev/sda ")
        assert relay.send("boot.ipxe")[1].decode() == script.wait("http://10.77.0.2")
    assert b"private text" in relay.send("configdrive")[1]
    assert relay.send("configdrive", span="32769-32773") == (206, b"CD001")
    assert relay.send("configdrive", span="999999999-")[0] == 416
    assert relay.send("key")[0] == relay.send("nbd")[0] == 403
    assert relay.send("result", b"deploy ok")[0] == 200
    assert relay.cloud.settle()["provision_state"] == states.ACTIVE
    assert relay.send("boot.ipxe")[1].decode() == script.LOCAL_DISK
    for name in ("kernel", "initrd", "image", "configdrive"):
        assert relay.send(name)[0] == 403


def test_a_request_needs_both_the_port_and_the_token(relay: Relay) -> None:
    for attribute, value in (("token", "0" * 48), ("token", ""), ("port_id", "another")):
        with mock.patch.object(relay, attribute, value):
            for name, body in (("image", b""), ("configdrive", b""), ("task", REPORT)):
                assert relay.send(name, body)[0] == 403
    assert not relay.cloud.node["operation"].get("is_claimed")


def test_a_missing_ramdisk_fails_the_node(relay: Relay) -> None:
    assert relay.token.encode() not in relay.send("boot.ipxe")[1]
    assert relay.cloud.node["provision_state"] == states.DEPLOY_FAILED
    assert "ringstack baremetal ramdisk" in str(relay.cloud.node["last_error"])
