"""Engine images boot and stop cleanly, and the namespace host behaves like a real host.

A `Server` is not a managed guest, so its bootstrap exits and the init keeps restarting it.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from ringstack.services.managed_guests.contract import ENGINE_PROPERTY, VERSION_PROPERTY
from tests.support import tool_install
from tests.support.labs.engine_cloud import EngineCloud, engine_cloud, until

pytestmark = [pytest.mark.slow, pytest.mark.long]


class Server:
    """A server of the PostgreSQL image with a data volume."""

    def __init__(self, cloud: EngineCloud) -> None:
        self.cloud, self.image_id = cloud, cloud.images["postgresql"]["id"]
        flavors = cloud.call("GET", "/compute/v2.1/flavors")["flavors"]
        self.flavors = {flavor["name"]: flavor["id"] for flavor in flavors}
        network = cloud.call("GET", "/network/v2.0/networks?name=private")["networks"][0]
        root = {"uuid": self.image_id, "source_type": "image", "destination_type": "local"}
        data = {"source_type": "blank", "destination_type": "volume", "volume_size": 1}
        request = {
            "name": "engine",
            "imageRef": self.image_id,
            "flavorRef": self.flavors["small"],
            "networks": [{"uuid": network["id"]}],
            "config_drive": True,
            "block_device_mapping_v2": [root | {"boot_index": 0}, data],
        }
        self.id = cloud.call("POST", "/compute/v2.1/servers", {"server": request})["server"]["id"]
        self.path = f"/compute/v2.1/servers/{self.id}"
        self.wait_for_boot(1)

    def show(self) -> Any:
        return self.cloud.call("GET", self.path)["server"]

    def count(self, text: str) -> int:
        return self.cloud.console_log(self.id).count(text)

    def wait_for(self, status: str) -> None:
        until(lambda: self.show()["status"] == status, status)

    def wait_for_boot(self, number: int, status: str = "ACTIVE") -> None:
        until(lambda: self.count("obtained") >= number, f"the DHCP lease of boot {number}")
        self.wait_for(status)

    def act(self, action: str, body: object = None) -> None:
        self.cloud.call("POST", f"{self.path}/action", {action: body})

    def run(self, script: str) -> str:
        return self.cloud.run_in_guest(self.id, script).strip()

    def check_network_and_stop(self) -> None:
        address = self.show()["addresses"]["private"][0]["addr"]
        tool_install.run(*self.cloud.client().inside, "ping", "-c1", "-w20", address)
        until(lambda: self.count("starting the agent") > 1, "a restart of the bootstrap")
        stops = self.count(": stopped")
        self.act("os-stop")
        self.wait_for("SHUTOFF")
        assert self.count(": stopped") == stops + 1


def test_built_image_is_imported_once_and_boots_in_qemu(tmp_path: Path) -> None:
    with engine_cloud(tmp_path, ["postgresql"], qemu=True) as cloud:
        image = cloud.images["postgresql"]
        project = cloud.call("GET", f"/identity/v3/projects/{image['owner']}")["project"]
        assert (project["name"], image[ENGINE_PROPERTY]) == ("service", "postgresql")
        assert image[VERSION_PROPERTY] in cloud.client().run("psql", "--version").stdout
        assert image["id"] in cloud.command("image", "build", "postgresql")
        Server(cloud).check_network_and_stop()


def test_namespace_host_runs_the_life_cycle_of_a_server(tmp_path: Path) -> None:
    with engine_cloud(tmp_path, ["postgresql"]) as cloud:
        server = Server(cloud)
        assert server.run("ls /etc/ssl/private; grep -v '^[^:]*:[*!]' /etc/shadow || true") == ""
        write = "head -c 16M /dev/urandom | tee /tmp/random > /dev/vdb"
        server.run(f"{write} && blockdev --flushbufs /dev/vdb && cmp -n 16M /tmp/random /dev/vdb")
        mount = "mkdir -p /data && mount /dev/vdb /data"
        server.run(f"mke2fs -qt ext4 /dev/vdb && {mount} && touch /data/synced /root/old && sync")
        volume_id = server.show()["os-extended-volumes:volumes_attached"][0]["id"]
        assert server.run("cat /sys/block/vdb/serial") == volume_id[:20]

        path = f"/volume/v3/volumes/{volume_id}/action"
        cloud.call("POST", path, {"os-extend": {"new_size": 2}})
        until(lambda: int(server.run("cat /sys/block/vdb/size")) == 2 << 21, "the larger disk")
        server.run(f"umount /data && resize2fs -f /dev/vdb && {mount} && sync")
        server.run("touch /data/unsynced")
        cloud.cut_power(server.id)
        server.wait_for_boot(2)
        assert server.run(f"{mount} && ls /data").split() == ["lost+found", "synced"]

        server.act("resize", {"flavorRef": server.flavors["medium"]})
        server.wait_for_boot(3, "VERIFY_RESIZE")
        server.act("confirmResize")
        server.wait_for("ACTIVE")
        assert server.run("ls /root; head -1 /proc/meminfo") == "old\nMemTotal: 2097152 kB"
        server.act("reboot", {"type": "SOFT"})
        server.wait_for_boot(4)
        server.act("rebuild", {"imageRef": server.image_id})
        server.wait_for_boot(5)
        assert server.run(f"{mount} && ls /root /data/synced") == "/data/synced\n\n/root:"
        server.check_network_and_stop()


@pytest.mark.parametrize("engine", ["postgresql", "mariadb"])
def test_bootstrap_runs_the_agent_and_the_init_restarts_it(tmp_path: Path, engine: str) -> None:
    with engine_cloud(tmp_path, [engine]) as cloud:
        project_id = cloud.installation.secrets().account.removeprefix("AUTH_")
        path = f"/database/v1.0/{project_id}/instances"
        flavors = cloud.call("GET", "/compute/v2.1/flavors")["flavors"]
        network = cloud.call("GET", "/network/v2.0/networks?name=private")["networks"][0]
        request = {
            "name": "shop",
            "flavorRef": next(flavor["id"] for flavor in flavors if flavor["name"] == "small"),
            "volume": {"size": 1},
            "datastore": {"type": engine},
            "nics": [{"net-id": network["id"]}],
            "databases": [{"name": "shop"}],
            "users": [{"name": "app", "password": "secret-1", "databases": [{"name": "shop"}]}],
        }
        path += "/" + cloud.call("POST", path, {"instance": request})["instance"]["id"]
        until(lambda: cloud.call("GET", path)["instance"]["status"] == "ACTIVE", "the instance")
        address = cloud.call("GET", path)["instance"]["ip"][0]
        query = {
            "postgresql": ("psql", f"postgresql://app:secret-1@{address}/shop", "-Atc"),
            "mariadb": ("mariadb", f"-h{address}", "-uapp", "-psecret-1", "-Ne"),
        }[engine]
        client = cloud.client()
        assert client.run(*query, "SELECT 6 * 7").stdout == "42\n"

        server_id = cloud.call("GET", "/compute/v2.1/servers?all_tenants=1")["servers"][0]["id"]
        cloud.run_in_guest(server_id, "pkill -KILL --parent 1 python3")
        until(lambda: cloud.console_log(server_id).count("starting the agent") == 2, "a restart")
        until(lambda: client.run(*query, "SELECT 1", check=False).stdout, "the engine")
        assert "Z" not in cloud.run_in_guest(server_id, "ps -o state= --ppid 1")
