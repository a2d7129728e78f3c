"""The second binding of a port whose server is being live-migrated.

While `migrating_to` is set, both hosts wire the port, and every host of its network has a tunnel to
both. The guest announces its MAC when it resumes, so traffic follows it without the API. Binding
the port to the target then removes it from the source.
"""

from __future__ import annotations

from collections.abc import Sequence

import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection
from networkd.db import ports
from networkd.hostsync import agent_scheduler
from networkd.hostsync.invalidation import changing
from networkd.service import Service
from networkd.tables import host


class PortMigration:
    """The steps of a live migration that concern a server's ports."""

    def __init__(self, service: Service) -> None:
        self._service = service

    async def set_target(self, db: Connection, port_ids: Sequence[str], target: str) -> None:
        """Bind ports to `target` in addition to their host. An empty `target` ends that binding.

        Raises:
            Conflict: A subnet has no address left for the target's DHCP port.
        """
        for row in await rows.filter_in(db, ports.TABLE, "id", port_ids):
            if row["migrating_to"] == target:
                continue
            async with changing(db, self._service, "port", row["id"]):
                await rows.update(db, ports.TABLE, row["id"], {"migrating_to": target})
                hosts = {row["migrating_to"], target} - {""}
                await agent_scheduler.refresh_dhcp(db, self._service, row["network_id"], *hosts)

    async def lagging_hosts(self, db: Connection, port_ids: Sequence[str]) -> list[str]:
        """Return the hosts that have not applied the second binding of these ports yet.

        Hosts without a network agent are omitted, and so are dead hosts other than the target.
        """
        lagging = set()
        for row in await rows.filter_in(db, ports.TABLE, "id", port_ids):
            target, columns = row["migrating_to"], host.host.c
            on_network = sa.select(ports.TABLE.c.host).where(
                ports.TABLE.c.network_id == row["network_id"]
            )
            query = sa.select(host.host).where(
                columns.host.in_(on_network) | (columns.host == target)
            )
            for report in await rows.fetch_all(db, query) if target else ():
                is_target = report["host"] == target
                has_applied = report["migrating_ports"].get(row["id"]) == target and not (
                    is_target and {row["id"], row["network_id"]} & report["faults"].keys()
                )
                if not has_applied and (
                    is_target or agent_scheduler.is_alive(self._service, report)
                ):
                    lagging.add(report["host"])
        return sorted(lagging)
