"""The database service in virtual time, with a model of replicating engines as its guests."""

from __future__ import annotations

import base64
import json
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import sqlalchemy as sa
from cryptography import x509

from computed.tables.host import server_group
from core.json_types import JsonObject
from core.sql import rows
from networkd.tables.router import floatingip
from ringstack.services.database import app as database_app
from ringstack.services.database import tables
from ringstack.services.database.service import Service
from tests.support.services.guest_harness import NETWORK, PROJECTS, GuestHarness
from tests.support.services.identity_harness import Reply


@dataclass
class ModelEngine:
    """An engine whose log is a list of commit numbers.

    Attributes:
        is_silent: The agent cannot reach the control plane, and the engine continues in its role.
        is_stalled: A replica receives no log.
    """

    desired: JsonObject
    log: list[int] = field(default_factory=list)
    started_with: tuple[int, object] = (0, None)
    is_silent: bool = False
    is_stalled: bool = False
    deleted_names: set[str] = field(default_factory=set)

    @property
    def addresses(self) -> list[str]:
        """The addresses in the engine's certificate."""
        certificate = x509.load_pem_x509_certificate(self.desired["tls"]["certificate"].encode())
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        return [str(address) for address in names.get_values_for_type(x509.IPAddress)]


class LifecycleHarness(GuestHarness):
    """A cloud whose primaries commit once a second while `is_writing` is set.

    Every wait checks that no replica set has had two writable primaries.
    """

    definitions = (database_app.DEFINITION,)

    def __init__(self, directory: Path) -> None:
        self.engines: dict[str, ModelEngine] = {}
        self.violations: list[str] = []
        self.acknowledged: list[int] = []
        self.is_writing = False
        super().__init__(directory)
        self.databases = self.context.require(Service)
        self.behaviour = self._step_engine

    def running_engines(self) -> dict[str, ModelEngine]:
        """Return the engines whose servers have power, by instance ID."""
        guest_ids = {
            json.loads(base64.b64decode(machine.domain.config_drive["ringstack/guest.json"]))[
                "guest_id"
            ]
            for host in self.fakes.values()
            for machine in host.machines.values()
            if machine.power == "running"
        }
        return {key: engine for key, engine in self.engines.items() if key in guest_ids}

    def _step_engine(self, guest_id: str, desired: JsonObject) -> JsonObject | None:
        engine = self.engines.setdefault(guest_id, ModelEngine(desired))
        if not engine.is_silent:
            engine.desired = desired
        desired = engine.desired
        peers = [
            peer
            for peer in self.running_engines().values()
            if peer is not engine
            and peer.desired["replication_password"] == desired["replication_password"]
        ]
        role, replication = desired["role"], ""
        if role == "primary" and any(peer.desired["role"] == "primary" for peer in peers):
            self.violations.append(f"{guest_id} is a second writable primary")
        if role == "primary":
            engine.deleted_names |= {tombstone["name"] for tombstone in desired["tombstones"]}
        if role == "primary" and self.is_writing:
            self.acknowledged.append(len(self.acknowledged))
            engine.log.append(self.acknowledged[-1])
        if role == "replica":
            replication = "connecting"
            for source in peers:
                is_source = desired["source_address"] in source.addresses
                if is_source and guest_id in source.desired["replica_ids"]:
                    has_diverged = source.log[: len(engine.log)] != engine.log
                    replication = "failed" if has_diverged else "streaming"
                    if not has_diverged and not engine.is_stalled:
                        engine.log = source.log[: len(engine.log) + 3 if engine.log else None]
        static_setting = desired["settings"].get("max_connections")
        if desired["restart_count"] != engine.started_with[0]:
            engine.started_with = desired["restart_count"], static_setting
        observed = {
            "healthy": True,
            "role": role,
            "writable": role == "primary",
            "position": len(engine.log),
            "replication": replication,
            "restart_required": static_setting != engine.started_with[1],
        }
        return None if engine.is_silent else observed

    def wait(self, seconds: float) -> None:
        super().wait(seconds)
        assert self.violations == []

    def api(self, method: str, path: str, body: Any = None, *, who: str = "demo") -> Reply:
        """Send a request to the Database API."""
        return self.call(method, path, body, who=who, prefix=f"/database/v1.0/{PROJECTS[who]}")

    def send(self, method: str, path: str, body: Any = None, *, who: str = "demo") -> Any:
        """Send a request that must succeed, and return the body of the response."""
        reply = self.api(method, path, body, who=who)
        assert reply.status < 300, reply
        return reply.body

    def table(self, table: sa.Table) -> list[JsonObject]:
        """Return a table's rows, without a write transaction at which a crash could occur."""

        async def read() -> list[JsonObject]:
            async with self.database.read() as db:
                return await rows.fetch_all(db, sa.select(table))

        table_rows: list[JsonObject] = self.run(read())
        return table_rows

    def row(self, row_id: str, table: sa.Table = tables.instance) -> JsonObject:
        """Return a row, by default that of an instance."""
        (row,) = (row for row in self.table(table) if row["id"] == row_id)
        return row

    def settle(self, timeout_s: float = 900) -> None:
        """Wait until no instance or backup has an operation in progress."""

        def is_idle() -> bool:
            return not any(row["step"] for row in self.table(tables.instance)) and all(
                row["status"] in {"COMPLETED", "FAILED"} and not row["snapshot_id"]
                for row in self.table(tables.backup)
            )

        self.wait_until(is_idle, timeout_s)

    def request_instance(self, **fields: Any) -> str:
        """Request an instance and return its ID, without waiting for it."""
        body = {
            "name": "db",
            "flavorRef": "1",
            "volume": {"size": 1},
            "datastore": {"type": "postgresql"},
            "nics": [{"net-id": NETWORK}],
        }
        return str(self.send("POST", "/instances", {"instance": body | fields})["instance"]["id"])

    def create(self, **fields: Any) -> str:
        """Create an instance that must become ACTIVE, and return its ID."""
        instance_id = self.request_instance(**fields)
        self.settle()
        assert (self.row(instance_id)["status"], self.row(instance_id)["fault"]) == ("ACTIVE", "")
        return instance_id

    def action(self, instance_id: str, name: str, body: Any = None) -> Reply:
        """Request an action, without waiting for it."""
        who = "admin" if name == "reset_status" else "demo"
        return self.api("POST", f"/instances/{instance_id}/action", {name: body or {}}, who=who)

    def perform(self, instance_id: str, name: str, body: Any = None) -> JsonObject:
        """Perform an action to its end, and return the instance's row."""
        reply = self.action(instance_id, name, body)
        assert reply.status == 202, reply
        self.settle()
        return self.row(instance_id)

    def back_up(self, instance_id: str, **fields: Any) -> str:
        """Create a backup that must complete, and return its ID."""
        body = {"backup": {"name": "b", "instance": instance_id, **fields}}
        backup_id: str = self.send("POST", "/backups", body)["backup"]["id"]
        self.settle()
        row = self.row(backup_id, tables.backup)
        assert (row["status"], row["fault"]) == ("COMPLETED", "")
        return backup_id

    def add_router(self) -> None:
        """Connect NETWORK to an external network, so that instances can be public."""

        def post(kind: str, **fields: Any) -> str:
            reply = self.admin("POST", f"/{kind}s", {kind: fields}, prefix="/network/v2.0")
            assert reply.status == 201, reply
            return str(reply.body[kind]["id"])

        external_id = post("network", **{"name": "public", "router:external": True})
        post("subnet", network_id=external_id, ip_version=4, cidr="198.51.100.0/24")
        router_id = post("router", external_gateway_info={"network_id": external_id})
        network = self.admin("GET", f"/networks/{NETWORK}", prefix="/network/v2.0").body["network"]
        path, body = (
            f"/routers/{router_id}/add_router_interface",
            {"subnet_id": network["subnets"][0]},
        )
        assert self.admin("PUT", path, body, prefix="/network/v2.0").status == 200

    def assert_nothing_remains(self) -> None:
        """Wait for all deletions, and assert that no row and no resource remains."""
        self.wait_until(lambda: not self.table(tables.instance) + self.table(tables.backup), 900)
        assert self.leftovers() == []
        for table in tables.user, tables.database, tables.history, floatingip, server_group:
            assert self.table(table) == []
