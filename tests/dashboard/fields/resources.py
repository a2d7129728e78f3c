"""Resources in enough states that the console shows each of its forms, with several choices."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any

from computed.agent.fake_hypervisor import FakeHypervisor
from computed.agent.loop import Agent, CommandLog
from computed.contract import Capacity, HostReport
from computed.service import Service as ComputeService
from tests.dashboard.api_setup import PUBLIC_KEY
from tests.dashboard.balancer_resources import change, upload_certificate
from tests.dashboard.bare_metal_resources import enroll_node
from tests.dashboard.cloud_resources import TRANSITIONAL_STATUS
from tests.dashboard.console_client import LoadedPage
from tests.dashboard.data_resources import FakeEngines
from tests.dashboard.fields.samples import TEMPLATE, UPLOAD_NAME
from tests.support.services.compute_harness import LocalApi
from tests.support.services.console_harness import (
    POLL_INTERVAL_S,
    POLLS_MAX,
    ConsoleHarness,
    ConsoleUser,
)

NETWORK, IDENTITY = "/network/v2.0", "/identity/v3"


class Resources:
    """The creator of the administrator's resources."""

    def __init__(self, harness: ConsoleHarness, admin: ConsoleUser) -> None:
        self._harness, self._admin = harness, admin
        projects = self._api("GET", f"{IDENTITY}/auth/projects")["projects"]
        self._project = next(project["id"] for project in projects if project["name"] == "admin")

    def create_all(self, directory: Path) -> None:
        """Create the resources, and wait until none is in a transitional state."""
        for disk in ("disk1", "disk2"):
            (directory / disk).mkdir()
        self._create_buckets()
        self._create_queues()
        enroll_node(self._admin.post, "rack1", 1)
        self._post("/machine/rack1/add-port", mac="52:54:00:12:35:01")
        self._create_volumes()  # Advances the clock, which would expire the host's heartbeat.
        hypervisor = FakeHypervisor(self._harness.env, Capacity(16, 4096, 100, "QEMU", 7, "host"))
        api = LocalApi(self._harness.context.require(ComputeService), "host")
        agent = Agent("host", hypervisor, api, CommandLog(directory / "commands.json"))
        self._harness.run(agent.reconcile_once())
        task = self._harness.loop.create_task(agent.run_forever())
        try:
            network = self._create_networks()
            self._create_servers(network)
            self._create_database(hypervisor, network)
            self._create_load_balancer()
            self._create_identities()
            self._create_stacks_and_alarms()
            spare = HostReport("", Capacity(16, 4096, 100, "QEMU", 7, "spare"))
            self._harness.run(LocalApi(api._service, "spare").report(spare))  # A migration target.
        finally:
            task.cancel()
            self._harness.run(asyncio.wait([task]))

    def rejected_forms(self) -> list[LoadedPage]:
        """Return the pages with fields that appear only after a rejected submission."""
        post = self._admin.post
        [admin] = self._api("GET", f"{IDENTITY}/users?name=admin")["users"]
        return [
            post("/console/bucket/files/move", folder="one/", name="two", sure="yes"),
            post("/console/keys", scope="all", permission="read", more_buckets="archive"),
            post("/console/login", name="admin", password="wrong", expired=admin["id"]),
        ]

    def _api(self, method: str, path: str, body: Any = None) -> Any:
        reply = self._harness.call_api(self._admin, method, path, body)
        assert reply.status < 300, reply
        return reply.body

    def _create(self, collection: str, kind: str, **attributes: Any) -> str:
        return str(self._api("POST", f"{collection}/{kind}s", {kind: attributes})[kind]["id"])

    def _post(self, path: str, **fields: str | list[str]) -> str:
        page = self._admin.post(f"/console{path}", **fields)
        assert page.status == 200, page.main
        return page.path.removeprefix("/console")

    def _settle(self, path: str) -> Any:
        for _ in range(POLLS_MAX):
            if not TRANSITIONAL_STATUS.search(json.dumps(body := self._api("GET", path))):
                return body
            self._harness.run(asyncio.sleep(POLL_INTERVAL_S))
        raise AssertionError(body)

    def _swift(self, method: str, name: str) -> None:
        path, headers = f"/v1/AUTH_{self._project}/{name}", {"X-Auth-Token": self._admin.token}
        reply = self._harness.run(self._harness.store.call(method, path, b"", headers=headers))
        assert reply.status < 300, reply

    def _create_buckets(self) -> None:
        for bucket in ("files", "locked"):
            self._post("/buckets", name=bucket)
            self._post(f"/bucket/{bucket}/versions/keep", sure="yes")
        lock = {"mode": "GOVERNANCE", "period": "1", "unit": "Days", "sure": "yes"}
        self._post("/bucket/locked/protection/lock", **lock)
        for name in ("record", "folder/record"):
            self._swift("PUT", f"locked/{name}")
        for name in ("a", "a", "a", "b", "one/c", "two/d", "gone", "lost"):
            self._swift("PUT", f"files/{name}")
        for name in ("gone", "lost"):
            self._swift("DELETE", f"files/{name}")
            self._post("/bucket/files/lifecycle/add", below=name, days="30", sure="yes")
            self._post("/bucket/files/website/allow", origin=f"https://{name}.example.org")
            target = {"url": "https://a.test", "bucket": "b", "access_key": "a", "secret_key": "s"}
            self._post("/bucket/locked/replication/add-target", name=name, **target)
            self._post("/bucket/locked/replication/add", destination=name)
        self._post("/bucket/files/website/serve", index="index.html", sure="yes")

    def _create_queues(self) -> None:
        """Create queues that all have a dead-letter queue, so that their forms are alike."""
        for kind, suffix in (("standard", ""), ("fifo", ".fifo")):
            self._post("/queues", name="jobs", type=kind, dead_letter_queue="/new")
            settings = {
                **dict.fromkeys(("VisibilityTimeout", "DelaySeconds"), "0"),
                **dict.fromkeys(("MessageRetentionPeriod", "MaximumMessageSize"), "5000"),
                "ReceiveMessageWaitTimeSeconds": "0",
                "dead_letter_queue": f"jobs{suffix}",
            }
            self._post(f"/queue/jobs-dead-letters{suffix}/settings", **settings)

    def _create_volumes(self) -> None:
        api = f"/volume/v3/{self._project}"
        history = {"name": "history", "extra_specs": {"ringstack:retention_s": "3600"}}
        self._api("POST", f"{api}/types", {"volume_type": history})
        for name in ("attached", "data", "logs"):
            volume = self._create(api, "volume", name=name, size=1, volume_type="history")
            self._settle(f"{api}/volumes/detail")
            self._create(api, "snapshot", name=name, volume_id=volume)
            self._settle(f"{api}/snapshots/detail")
            self._create(api, "backup", name=name, volume_id=volume)
            self._settle(f"{api}/backups/detail")
        self._harness.env.advance(60)  # The length of the volumes' recovery window.

    def _create_networks(self) -> str:
        """Create networks, and return the ID of one that is routed to both external networks."""
        network = self._create(NETWORK, "network", name="own1")
        self._create(NETWORK, "subnet", network_id=network, ip_version=4, cidr="10.0.1.0/24")
        for number in (1, 2):
            attributes = {"name": f"world{number}", "router:external": True}
            external = self._create(NETWORK, "network", **attributes)
            cidr = f"198.51.{number}.0/24"
            self._create(NETWORK, "subnet", network_id=external, ip_version=4, cidr=cidr)
            self._create(NETWORK, "floatingip", floating_network_id=external)
            router = self._create(NETWORK, "router", external_gateway_info={"network_id": external})
            interface = {"port_id": self._create(NETWORK, "port", network_id=network)}
            self._api("PUT", f"{NETWORK}/routers/{router}/add_router_interface", interface)
            self._post("/networks", name=f"spare{number}", range=f"10.1.{number}.0/24")
            self._post("/security-groups", name=f"group{number}")
        return network

    def _create_servers(self, network: str) -> None:
        for number in (1, 2, 3):
            self._post("/flavors", name=f"size{number}", vcpus="1", ram=f"{number}00", disk="1")
        for name in ("linux", "bsd"):
            attributes = {"name": name, "disk_format": "raw", "container_format": "bare"}
            image = self._api("POST", "/image/v2/images", attributes)["id"]
            self._admin.put(f"/console/image/{image}/file", bytes(512))
            self._post("/key-pairs/import", import_name=name, public_key=PUBLIC_KEY)
        self._post(f"/image/{image}/open", visibility="shared")
        self._create(IDENTITY, "project", name="partner")
        self._create(IDENTITY, "project", name="customer")
        self._post(f"/image/{image}/share", project="demo")
        flavors = self._api("GET", "/compute/v2.1/flavors")["flavors"]
        flavor = next(entry["id"] for entry in flavors if entry["name"] == "size1")
        for name in ("web", "db"):
            self._post("/servers", name=name, image=image, flavor=flavor, network=network)
        server = self._settle("/compute/v2.1/servers/detail")["servers"][0]["id"]
        api = f"/volume/v3/{self._project}"
        [volume] = self._api("GET", f"{api}/volumes?name=attached")["volumes"]
        self._post(f"/volume/{volume['id']}/attach", server=server)
        self._settle(f"{api}/volumes/detail")

    def _create_database(self, hypervisor: FakeHypervisor, network: str) -> None:
        submit = FakeEngines(self._harness, self._admin, hypervisor).change
        flavor = self._api("GET", "/compute/v2.1/flavors")["flavors"][0]["id"]
        fields = {"datastore": "postgresql/17.6", "flavor": flavor, "network": network}
        page = submit("/console/databases", name="shop", size="1", database="orders", **fields)
        submit(f"{page.path}/backup", name="monday")

    def _create_load_balancer(self) -> None:
        """Create a load balancer with an HTTPS listener, and a pool without a monitor."""
        harness, admin = self._harness, self._admin
        [subnet] = self._api("GET", f"{NETWORK}/subnets?cidr=10.0.1.0/24")["subnets"]
        certificate = upload_certificate(admin, "shop.example.org")
        fields = {
            "subnet": subnet["id"],
            "protocol": "TERMINATED_HTTPS",
            "certificate": certificate,
        }
        change(harness, admin, "/console/load-balancers", name="shop", **fields)

    def _create_identities(self) -> None:
        group = self._create(IDENTITY, "group", name="team")
        self._create(IDENTITY, "group", name="staff")
        for name in ("alice", "bob"):
            self._post("/people", name=name, role="member")
            self._post(f"/group/{group}/add", name=name)
            self._post("/keys", name=name, scope="all", permission="read")
            self._post("/credentials", name=name, role="member", life="a month")
            issuer = f"https://{name}.example.org"
            self._post("/providers", name=name, issuer=issuer, claim="sub", groups="team")
            self._post("/mappings", name=f"unused-{name}")
        self._create(IDENTITY, "user", name="carol")
        self._post("/projects", name="second")

    def _create_stacks_and_alarms(self) -> None:
        stacks = f"/orchestration/v1/{self._project}/stacks"
        for name in ("first", "second"):
            files = {UPLOAD_NAME: "stored"}
            self._api("POST", stacks, {"stack_name": name, "template": TEMPLATE, "files": files})
        self._settle(stacks)
        condition = {"comparison": "gt", "threshold": "1", "minutes": "5", "severity": "low"}
        server = self._api("GET", "/compute/v2.1/servers")["servers"][0]["id"]
        self._post("/alarms", name="cpu", resource=server, metric="cpu_util", **condition)
        rule = {"query": "up", "threshold": 1}
        alarm = {"name": "query", "type": "prometheus", "prometheus_rule": rule}
        self._api("POST", "/alarming/v2/alarms", alarm)
