"""The findings about high availability, for `ringstack doctor` and the operator API."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from core.env import Env
from core.errors import RingstackError
from core.installation import Installation
from core.rpc.mtls import Trust
from core.sql.database import Connection
from ring.store import RingStore
from ringstack.apid.operate.health_checks import Finding
from ringstack.apid.operate.ring_facts import node_loss_warnings
from ringstack.noded.cluster_state import state_rows, transactions
from ringstack.noded.cluster_state.lease import Lease
from ringstack.noded.database_cluster.health import query_health
from ringstack.noded.database_cluster.verdict import Health

DATABASE_TIMEOUT_S = 5.0
FREE_RATIO_MIN = 0.15  # As in the alert RingstackDatabaseSpaceLow.
FREE_BYTES_MIN = 1 << 30  # The WAL that PostgreSQL retains for a standby that is down.
NAME = "high availability"


async def check_high_availability(env: Env, installation: Installation) -> list[Finding]:
    """Check the database cluster, the ring and the lease, if the cloud is highly available."""
    try:
        health, lease_findings = await asyncio.gather(
            query_health(env, installation), _check_lease(installation)
        )
    except RingstackError as error:
        return [Finding(NAME, False, error.message)]
    findings = [] if health is None else list(database_findings(health))
    if Trust(installation.identity).membership().controllers:
        epoch = RingStore(installation.ring).current()
        warnings = await asyncio.to_thread(node_loss_warnings, epoch)
        findings += [Finding(NAME, True, warning, note=True) for warning in warnings]
    elif health is not None:
        findings.append(Finding(NAME, False, "`ringstack ha enable` has not finished: repeat it"))
    return findings + lease_findings


def database_findings(health: Health) -> Iterator[Finding]:
    """Yield a finding for each problem of the database cluster and of its disks. Pure."""
    for problem in health.problems:
        yield Finding(NAME, False, f"{problem}; see `ringstack ha status`")
    if not health.problems:
        text = (
            "any one node may fail without stopping the database; the PostgreSQL primary is on "
            f"node {health.database_primary}"
        )
        yield Finding(NAME, True, text)
    for report in health.controllers:
        is_full = report.free_bytes < FREE_BYTES_MIN
        if report.size_bytes and (
            is_full or report.free_bytes < FREE_RATIO_MIN * report.size_bytes
        ):
            text = (
                f"only {report.free_bytes / 1e9:.1f} GB free: free some space, because etcd and "
                "PostgreSQL stop on a full disk"
            )
            yield Finding(f"database disk on {report.name}", not is_full, text, note=not is_full)


def lease_finding(lease: Lease, now_us: int) -> Finding:
    """Return the finding for the lease of the primary node, at the database's time. Pure."""
    if not lease.is_expired(now_us):
        return Finding("primary node", True, f"{lease.holder} holds the lease")
    text = (
        f"{lease.holder} has not renewed its lease, so rebalancing and scheduled backups wait. If "
        "no other controller takes over within a minute, see `ringstack logs noded` on them"
    )
    return Finding("primary node", False, text)


async def _check_lease(installation: Installation) -> list[Finding]:
    async def read(db: Connection, now_us: int) -> Finding:
        return lease_finding(await state_rows.require_lease(db), now_us)

    if not Trust(installation.identity).membership().controllers:
        return []
    database = transactions.open_database(installation)
    try:
        return [await transactions.run(database, read, write=False, timeout_s=DATABASE_TIMEOUT_S)]
    except RingstackError as error:
        cause = "this node cannot reach the database" if error.code == "NoDatabase" else error
        return [Finding("primary node", False, f"unknown: {cause}")]
    finally:
        await database.close()
