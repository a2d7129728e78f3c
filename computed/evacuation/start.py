"""The transaction that starts an evacuation. `computed.jobs.move.evacuate` completes it."""

from __future__ import annotations

from computed.contract import STOPPED
from computed.db import claims, migration_records, servers
from computed.db.servers import ActionStart
from computed.errors import invalid
from computed.scheduler import select_host
from computed.scheduler.filters import RequestSpec
from computed.server_api import MOVE_DEADLINE_S
from computed.service import Service
from computed.tables.host import MigrationRow
from computed.tables.job import JobParameters
from computed.tables.server import ServerRow
from core.api.context import RequestContext
from core.sql.database import Connection
from core.sql.table import Partial

JOB_KIND = "server.evacuate"


async def start_evacuation(
    db: Connection,
    service: Service,
    context: RequestContext,
    row: ServerRow,
    spec: RequestSpec,
    *,
    power_on: bool,
) -> str:
    """Assign a server to a host that satisfies `spec`, add the job and return the host's name.

    Raises:
        Refused: No host is suitable. The caller must roll back.
    """
    await claims.release(db, service, row["id"])
    selection = await select_host.select_and_claim(db, service, row, spec)
    if selection.host is None:
        raise invalid(selection.summary())
    target, migration_id = selection.host.name, service.new_id()
    record: Partial[MigrationRow] = {"kind": "evacuation", "target": target, "status": "accepted"}
    await migration_records.add(db, service, context, row, migration_id, record)
    columns: Partial[ServerRow] = {
        "host": target,
        "availability_zone": selection.host.zone,
        "observed_power": "absent",
        "observed": {"disks": [], "interfaces": []},
        "present": False,
    }
    if not power_on:  # Otherwise the target would boot the guest, and then shut it down.
        columns |= servers.power_request_columns(row, STOPPED)
    action = ActionStart("evacuate", JOB_KIND, "rebuilding", MOVE_DEADLINE_S)
    params = JobParameters(host=target, migration_id=migration_id, power_on=power_on)
    await servers.start_action(db, service, context, row, action, columns, **params)
    # If the source host is returning at this moment, it must remove its guest without delay.
    servers.notify_host(db, service, row["host"])
    return target
