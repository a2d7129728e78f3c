"""Benchmark of scheduling and listing with 1,000 hosts and 10,000 servers.

Run `python -m bench.compute [--hosts N] [--servers N]`. It runs in one process, on SQLite in a
temporary directory. Hosts are rows with one heartbeat, and servers are rows with their allocations.

Scheduling covers the work in a request's transaction: read all hosts, choose one, claim it and
store the reasons. Listing is a complete `GET /servers/detail?limit=1000` through the API.
"""

from __future__ import annotations

import argparse
import resource
import tempfile
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import sqlalchemy as sa
import uvloop

import networkd.migrations
import networkd.rules
import networkd.service
from computed.app import API
from computed.contract import Capacity
from computed.create import nic_request, transaction
from computed.create import request as create_request
from computed.db import flavors, hosts, servers
from computed.migrations import SCHEMA
from computed.rules import RULES
from computed.scheduler import select_host
from computed.server_request import ServerRequest
from computed.service import Service
from computed.tables import provider as providers
from computed.tables.flavor import FlavorRow
from computed.tables.server import ServerRow
from core.api.context import RequestContext
from core.auth.identity import Identity
from core.auth.policy import Policy
from core.auth.token import audit_text
from core.env import Env
from core.http.server import Request, Response
from core.real import RealEnv
from core.runtime.daemon import tune_gc
from core.sql.database import Connection, Database
from core.sql.rows import insert, update
from core.sql.schema_upgrade import migrate
from networkd.port_api import PortAPI

ROUNDS = 200
LIST_ROUNDS = 20
BATCH = 500
CLAIM = {"VCPU": 1, "MEMORY_MB": 512, "DISK_GB": 1}
PROJECT = "d" * 32


def admin_identity(env: Env) -> Identity:
    """Return an administrator identity in the benchmark's project."""
    now_us = env.wall_us()
    return Identity(
        user_id="u" * 32,
        project_id=PROJECT,
        roles=("admin", "member", "reader"),
        issued_us=now_us,
        expires_us=now_us + 10**13,
        audit_ids=(audit_text(env.random_bytes(16)),),
    )


def flavor_row(service: Service) -> FlavorRow:
    return flavors.new_row(service, "1", "m1", ram_mb=512, vcpus=1, disk_gb=1)


def server_row(service: Service, number: int, host: str, flavor: FlavorRow) -> ServerRow:
    """Return the row of a running server."""
    request = ServerRequest(f"server-{number}", flavor["id"])
    disks = [create_request.disk_row(service, "image", "i" * 32, device="vda")]
    resolved = transaction.ResolvedRequest(request, flavor, "", {}, disks, [], ["default"])
    context = RequestContext(service.policy, admin_identity(service.env))
    row = transaction.server_row(service, context, resolved, name=request.name, keypair=None)
    return row | {
        "number": number,
        "launch_index": 0,
        "reservation_id": "r-1",
        "group_id": None,
        "vm_state": "active",
        "task_state": None,
        "observed_power": "running",
        "power": "running",
        "host": host,
        "image_id": "i" * 32,
    }


async def fill(service: Service, host_count: int, server_count: int) -> None:
    """Insert hosts, and servers with allocations spread evenly across them."""
    flavor = flavor_row(service)
    capacity = Capacity(64, 65536, 1000, "fake", 1, "h")
    async with service.database.write() as db:
        await insert(db, flavors.TABLE, flavor)
        for number in range(host_count):
            await hosts.record_heartbeat(db, service, f"host-{number:04}", capacity)
        await db.execute(hosts.TABLE.update().values(heartbeat_us=service.now_us() + 10**10))
    async with service.database.read() as db:
        ids = [row["id"] for row in await hosts.list_all(db)]
    for start in range(0, server_count, BATCH):
        numbers = range(start, min(start + BATCH, server_count))
        async with service.database.write() as db:
            await _insert_servers(db, service, numbers, ids, flavor)


async def _insert_servers(
    db: Connection, service: Service, numbers: range, ids: list[str], flavor: FlavorRow
) -> None:
    """Insert servers in bulk, because their creation is not being measured."""
    rows_by_table: dict[sa.Table, list[Mapping[str, object]]] = {}
    for number in numbers:
        host_index = number % len(ids)
        row = server_row(service, number + 1, f"host-{host_index:04}", flavor)
        for table, part in rows_for_server(service, row, ids[host_index]):
            rows_by_table.setdefault(table, []).append(part)
    for table, parts in rows_by_table.items():
        await db.execute(sa.insert(table), parts)
    used = providers.inventory.c.used
    for name, amount in CLAIM.items():
        bind_params = [{"host": ids[number % len(ids)], "name": name} for number in numbers]
        condition = providers.inventory.c.provider_id == sa.bindparam("host")
        condition &= providers.inventory.c.resource_class == sa.bindparam("name")
        await db.execute(
            sa.update(providers.inventory).where(condition).values(used=used + amount), bind_params
        )


def rows_for_server(
    service: Service, row: ServerRow, host_id: str
) -> Iterator[tuple[sa.Table, Mapping[str, object]]]:
    """Yield the rows of a server, its allocations, one interface and one disk."""
    now_us = service.now_us()
    yield servers.TABLE, row
    consumer: providers.ConsumerRow = {
        "id": row["id"],
        "project_id": PROJECT,
        "user_id": "u",
        "kind": "INSTANCE",
        "generation": 1,
        "updated_us": now_us,
    }
    yield providers.consumer, consumer
    for name, used in CLAIM.items():
        allocation: providers.AllocationRow = {
            "id": service.new_id(),
            "consumer_id": row["id"],
            "provider_id": host_id,
            "resource_class": name,
            "used": used,
            "updated_us": now_us,
        }
        yield providers.allocation, allocation
    nic = nic_request.nic_row(service, "n" * 32, network_name="private", mac="fa:16:3e:00:00:01")
    nic |= {
        "server_id": row["id"],
        "port_id": service.new_id(),
        "addresses": [{"addr": "10.0.0.1", "type": "fixed"}],
    }
    yield servers.NICS, nic
    disk = create_request.disk_row(
        service, "image", "i" * 32, device="vda", hidden=True, boot_index=0
    )
    yield servers.DISKS, disk | {"server_id": row["id"]}


async def measure_scheduling(service: Service) -> list[float]:
    """Schedule `ROUNDS` servers and return each duration in milliseconds."""
    flavor, durations_ms = flavor_row(service), []
    for number in range(ROUNDS):
        row = server_row(service, 10**6 + number, "", flavor) | {"host": None}
        async with service.database.write() as db:
            await insert(db, servers.TABLE, row)
            start = time.perf_counter()
            spec = await select_host.build_request_spec(db, row)
            decision = await select_host.select_and_claim(db, service, row, spec)
            durations_ms.append((time.perf_counter() - start) * 1e3)
            assert decision.host is not None
            await update(db, servers.TABLE, row["id"], {"host": decision.host.name})
    return durations_ms


async def measure_listing(service: Service) -> list[float]:
    """List 1,000 servers repeatedly and return each duration in milliseconds."""
    caller = admin_identity(service.env)

    async def authenticate(request: Request) -> Identity:
        del request
        return caller

    app, durations_ms = API.create_app(service, authenticate, "http://cloud:5000"), []
    for _ in range(LIST_ROUNDS):
        headers = {b"host": b"cloud:5000", b"openstack-api-version": b"compute 2.96"}
        request = Request("GET", "/compute/v2.1/servers/detail", "limit=1000", headers)
        request.body.length = 0
        request.body.finish()
        start = time.perf_counter()
        response: Response = await app.handle(request)
        durations_ms.append((time.perf_counter() - start) * 1e3)
        assert response.status == 200
    return durations_ms


def quantile(values: list[float], share: float) -> float:
    """Return the quantile of the values at `share`, between 0 and 1."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))]


async def measure(directory: Path, host_count: int, server_count: int) -> None:
    env = RealEnv()
    database = Database(f"sqlite:///{directory}/cloud.db")
    unused: Any = None
    policy = Policy(RULES, directory / "compute.yaml")
    # Server listings read network names and security groups from the Networking service.
    network_policy = Policy(networkd.rules.RULES, directory / "network.yaml")
    networks = networkd.service.Service(env, database, network_policy, "bench")
    await migrate(database, networkd.migrations.SCHEMA)
    service = Service(env, database, policy, "bench", PortAPI(networks), *[unused] * 5)
    await migrate(database, SCHEMA)
    await fill(service, host_count, server_count)
    for name, values in (
        ("schedule", await measure_scheduling(service)),
        ("list of 1,000", await measure_listing(service)),
    ):
        print(f"{name}: p50 {quantile(values, 0.5):.1f} ms, p99 {quantile(values, 0.99):.1f} ms")
    print(f"memory: {resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024:.0f} MiB")
    await database.close()


def main() -> None:
    """Parse arguments and measure."""
    parser = argparse.ArgumentParser(prog="bench.compute")
    parser.add_argument("--hosts", type=int, default=1000)
    parser.add_argument("--servers", type=int, default=10_000)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        tune_gc()  # As in the daemon.
        uvloop.run(measure(Path(directory), options.hosts, options.servers))


if __name__ == "__main__":
    main()
