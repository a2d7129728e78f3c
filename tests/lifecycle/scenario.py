"""The stages of an installation's life, with the commands of the operator's guide."""

from __future__ import annotations

from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from core.data_format import SHARED_FORMAT_MAX
from ringstack.apid.services import SCHEMA_OWNERS, SERVICES
from sim.chaos.node import CLUSTER_PORT
from tests.lifecycle.backup_checks import KEY_FILE, back_up
from tests.lifecycle.clients import TIMEOUT_S, Endpoint
from tests.lifecycle.encryption_checks import check_impostor_is_rejected, check_tls
from tests.lifecycle.lab import PUBLIC_BRIDGE, Lab
from tests.lifecycle.node import DATA, DISK, Node
from tests.lifecycle.off_site import check_one_moment, off_site_repository, write_load
from tests.lifecycle.tenant import Tenant
from tests.lifecycle.waiting import until
from tests.lifecycle.workloads.networking import create_floating_ip
from tests.lifecycle.workloads.servers import COMPUTE, SERVERS
from tests.lifecycle.workloads.table import WORKLOADS

PROXIES = 2
NODE_SETTINGS = ("proxy_count", str(PROXIES), "network.bridges", f'{{public = "{PUBLIC_BRIDGE}"}}')
HOST = "OS-EXT-SRV-ATTR:host"


class Scenario:
    """One cloud. `previous` and `current` are releases, as `Node.build` returns them.

    Only a thorough run gives the second project a database, because its image takes minutes.
    """

    def __init__(self, lab: Lab, previous: Path, current: Path, *, is_thorough: bool) -> None:
        self._is_thorough = is_thorough
        self.lab, self.nodes = lab, lab.nodes
        self._previous, self._current = previous, current
        self.tenants: list[Tenant] = []
        self._ca_file = lab.logs / "ca.crt"

    def install_previous_release(self) -> None:
        """Create a cloud with HTTPS on one machine, and use every service."""
        node = self.lab.add_machine()
        node.install(self._previous)
        node.ringstack("config", "set", "listen", node.address, "tls", "true", *NODE_SETTINGS)
        node.start()
        self._copy_ca_file(node)
        # systemd reports the start before the default resources exist. The flavors come last.
        admin = self._endpoints()[0].administrator()
        until(lambda: admin.call("GET", f"{COMPUTE}/flavors")["flavors"], "the flavors", TIMEOUT_S)
        hosts = f"{COMPUTE}/os-hypervisors"
        until(lambda: admin.call("GET", hosts)["hypervisors"], "the compute host", TIMEOUT_S)
        self._create_tenant("shop")

    def upgrade(self) -> None:
        """Install this release. Clients get the CA file now, and never again."""
        (node,) = self.nodes
        node.upgrade(self._current)
        (status,) = node.json("upgrade", "status")["nodes"]
        assert status["formats"]["active"] == SHARED_FORMAT_MAX
        self._copy_ca_file(node)

    def restore_single_node(self) -> None:
        """Lose the data directory, and restore it from the devices with the recovery key."""
        (node,) = self.nodes
        back_up(node, SERVICES)
        node.stop()
        node.save_logs(self.lab.logs)
        everything_else = (DATA, "-mindepth", "1", "-maxdepth", "1", "!", "-name", "devices")
        node.run("find", *everything_else, "-exec", "rm", "-r", "{}", "+")
        node.ringstack("backup", "restore", "--key-file", KEY_FILE)
        node.start()

    def reboot_and_grow(self) -> None:
        """Reboot the machine into cluster mode, join two machines, and spread the data."""
        (first,) = self.nodes
        first.ringstack("config", "set", "cluster_listen", f"{first.address}:{CLUSTER_PORT}")
        first.reboot()
        for zone in (2, 3):
            self._join(first, zone)
        assert not any(node.path(DATA / "keys/signing.key").exists() for node in self.nodes[1:])
        first.ringstack("ring", "apply")

    def enable_high_availability(self) -> None:
        """Move the database from SQLite to a PostgreSQL cluster."""
        self.nodes[0].ringstack("ha", "enable")
        self._wait_until_healthy()

    def lose_first_node(self) -> None:
        """Destroy the machine that runs all guests and routers, and evacuate its servers."""
        first = self.nodes[0]
        self.lab.destroy(first)
        admin = self._endpoints()[-1].administrator()
        web_server = self.tenants[0].state_of("compute-api")["path"]
        until(lambda: admin.show(web_server)[HOST] != first.name, "the evacuation", TIMEOUT_S)
        for server in admin.call("GET", f"{SERVERS}?all_tenants=1&host={first.name}")["servers"]:
            admin.call("POST", f"{SERVERS}/{server['id']}/action", {"evacuate": {}})

    def replace_first_node(self) -> None:
        """Make a new machine the third controller, and migrate the running web server to it."""
        survivor, admin, lost = self.nodes[0], self.tenants[0].admin, "n0"
        check_impostor_is_rejected(lost, self.lab.network.address(0))
        survivor.ringstack("node", "remove", lost, "--lost")
        node = self._join(survivor, zone=1)
        survivor.ringstack("ha", "replace", lost, node.name)
        survivor.ringstack("ring", "apply")
        survivor.ringstack("node", "remove", lost)
        for path, key in (f"{COMPUTE}/os-services", "services"), ("/network/v2.0/agents", "agents"):
            for record in admin.call("GET", f"{path}?host={lost}")[key]:
                admin.call("DELETE", f"{path}/{record['id']}")
        self._wait_until_healthy()
        server = self.tenants[0].state_of("compute-api")["path"]
        migration = {"os-migrateLive": {"host": node.name, "block_migration": "auto"}}
        admin.call("POST", f"{server}/action", migration)
        assert admin.wait_for(server, "ACTIVE")[HOST] == node.name

    def restore_cluster_and_add_project(self) -> None:
        """Lose the database files of all controllers, and restore the newest backup."""
        back_up(self.nodes[-1], SCHEMA_OWNERS)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda node: node.stop(), self.nodes))
            for node in self.nodes:
                node.run("rm", "-r", node.database_directory())
            list(pool.map(lambda node: node.start(), self.nodes))
        self.nodes[0].ringstack("backup", "restore", "--database-only")
        self._wait_until_healthy()
        # This release has not created most kinds of resource yet, and the sequences are restored.
        self._create_tenant("office", () if self._is_thorough else ("managed-guests", "database"))

    def lose_all_machines(self) -> None:
        """Back up to MinIO under load, destroy all machines, and restore on one empty machine."""
        self.check_consistency()
        shop, old = self.tenants[0], self.nodes[-1]
        with off_site_repository(self.lab.logs / "minio") as repository:
            old.ringstack("config", "set", *repository, "backup.interval_hours", "0")
            with write_load(shop.aws("s3")):
                old.ringstack("backup", "create")
            key = old.ringstack("backup", "key").encode()
            for lost in list(self.nodes):
                self.lab.destroy(lost)

            node = self.lab.add_machine()
            node.install(self._current)
            # The new node takes the name of a lost one, as a rebuilt machine would.
            node.name = old.name
            identity = ("listen", node.address, "node", node.name)
            node.ringstack("config", "set", *identity, *NODE_SETTINGS, *repository)
            node.ringstack("backup", "restore-cloud", "--key-file", node.write_file(KEY_FILE, key))
            node.start()
            shop.connect(self._endpoints())
            check_one_moment(shop.aws("s3"))
            machine = f"{shop.state_of('baremetal')['path']}/management/boot_device"
            assert "backup confirm" in shop.admin.request("GET", machine).text
            node.ringstack("backup", "confirm", "--yes")
            self._start_restored_servers(old.name)
            self._restore_one_server(node)

    def _start_restored_servers(self, host: str) -> None:
        admin = self.tenants[0].admin

        def servers() -> list[dict[str, str]]:
            return list(admin.call("GET", f"{SERVERS}/detail?all_tenants=1")["servers"])

        def are_placed() -> bool:
            states = {(server[HOST], server["status"]) for server in servers()}
            assert {status for _, status in states} <= {"SHUTOFF", "REBUILD"}, servers()
            return states == {(host, "SHUTOFF")}

        until(are_placed, "the placement of the restored servers", TIMEOUT_S)
        for server in servers():
            admin.call("POST", f"{SERVERS}/{server['id']}/action", {"os-start": None})
        for server in servers():
            admin.wait_for(f"{SERVERS}/{server['id']}", "ACTIVE")

    def _restore_one_server(self, node: Node) -> None:
        shop, web = self.tenants[0], self.tenants[0].state_of("compute-api")
        copy_id = node.ringstack("backup", "restore-server", web["id"], "web-copy").split()[-1]
        shop.api.wait_for(f"{SERVERS}/{copy_id}", "ACTIVE")
        (port,) = shop.api.call("GET", f"/network/v2.0/ports?device_id={copy_id}")["ports"]
        script = "mount /dev/vdb /mnt; cat /root/journal /mnt/journal"
        journals = shop.ssh(create_floating_ip(shop, port["id"]), script).split()
        assert journals == web["journal"] + shop.state_of("block-storage")["journal"]
        shop.api.delete(f"{SERVERS}/{copy_id}")

    def verify(self) -> None:
        """Check the TLS of every node, and use every service through the newest node."""
        endpoints = self._endpoints()
        for endpoint in endpoints:
            check_tls(endpoint)
        for tenant in self.tenants:
            tenant.connect(endpoints)
            tenant.verify_all()
        for node in self.nodes:
            _check_daemons(node)

    def check_consistency(self) -> None:
        """Run the operator's consistency checks of the control plane and of the stored data."""
        self.nodes[0].ringstack("check", "cloud")
        self.nodes[0].ringstack("fsck")

    def _copy_ca_file(self, node: Node) -> None:
        self._ca_file.write_text(node.run("cat", node.variables()["OS_CACERT"]))

    def _create_tenant(self, name: str, omitted: Collection[str] = ()) -> None:
        self.tenants.append(Tenant(name, self._endpoints(), self.lab.logs))
        self.tenants[-1].create_all(
            {key: WORKLOADS[key] for key in WORKLOADS if key not in omitted}
        )

    def _endpoints(self) -> list[Endpoint]:
        """Return the endpoints of all nodes, once their APIs pass the health check."""
        endpoints = [Endpoint(node, self._ca_file) for node in self.nodes]

        def are_healthy() -> bool:
            return all(endpoint.request("GET", "/healthcheck").ok for endpoint in endpoints)

        until(are_healthy, "the health check", TIMEOUT_S)
        return endpoints

    def _join(self, member: Node, zone: int) -> Node:
        node, token = self.lab.add_machine(), member.json("node", "token")
        node.install(self._current)
        node.ringstack("config", "set", *NODE_SETTINGS)
        node.ringstack(
            *("node", "join", token["address"], "--token", token["token"], "--zone", str(zone)),
            *("--listen", node.address, "--cluster-listen", f"{node.address}:{CLUSTER_PORT}"),
            *("--devices", DISK),
        )
        node.start()
        check_tls(Endpoint(node, self._ca_file))
        return node

    def _wait_until_healthy(self) -> None:
        until(lambda: self.nodes[-1].succeeds("ha", "status"), "a healthy cluster", TIMEOUT_S)


def _check_daemons(node: Node) -> None:
    """Assert that a node's daemons run, and that none has crashed."""
    processes = node.json("status")["processes"]
    assert [process["name"] for process in processes if not process["ready"]] == []
    assert [process["name"] for process in processes if process["restarts"]] == []
    assert sum(process["name"].startswith("proxy") for process in processes) == PROXIES
