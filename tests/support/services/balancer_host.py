"""A host for in-process tests, which reports every load balancer as applied and runs nothing."""

from __future__ import annotations

import asyncio

from core.sql import rows
from networkd import contract as network_contract
from networkd.hostsync import hosts as network_hosts
from ringstack.services.load_balancer import haproxy_config
from ringstack.services.load_balancer.contract import DRAINING, ONLINE, Counters, HostReport, Status
from ringstack.services.load_balancer.hostsync import desired_state, recovery, reports
from ringstack.services.load_balancer.service import Service
from ringstack.services.load_balancer.tables.tree import loadbalancer

HEARTBEAT_S = 4.0


class FakeHost:
    """A fake agent, which also reports to the Networking service as a live host.

    Attributes:
        problem: The reason why the host cannot run load balancers, or "".
        health: The status of monitored members by ID. Other members are healthy.
        counters: The statistics of listeners, by ID.
    """

    def __init__(self, service: Service, name: str = "balancer-host") -> None:
        self._service, self.name = service, name
        self.problem = ""
        self.health: dict[str, str] = {}
        self.counters: dict[str, Counters] = {}

    async def settle(self) -> None:
        """Send a heartbeat, accept unplaced load balancers, and complete all pending changes."""
        await self._report()
        await recovery.recover(self._service)
        await self._report()

    async def run_forever(self) -> None:
        """Call `settle` after each change and as a heartbeat."""
        notifier = self._service.host_changes.of(self.name)
        while True:
            mark = notifier.mark
            await self.settle()
            await notifier.wait(HEARTBEAT_S, mark)
            await asyncio.sleep(0)

    async def _report(self) -> None:
        service, networking, statuses = self._service, self._service.ports.service, {}
        async with service.database.write() as db:
            snapshot = await network_hosts.build_snapshot(db, networking, self.name)
            networking.sent_versions.record(snapshot.state, snapshot.number)
            routers = tuple(router.id for router in snapshot.state.routers)
            ports = tuple(sorted(snapshot.state.local_ids - {*routers}))
            wired = network_contract.HostReport(snapshot.state.version, "", ports, routers)
            await network_hosts.record(db, networking, self.name, wired)
            for row in await rows.filter_by(db, loadbalancer, host=self.name):
                balancer = await desired_state.balancer_state(db, service, row)
                haproxy_config.render(balancer, "/run")  # Raises if the API accepted a bad value.
                health = {
                    member.id: self.health.get(member.id, ONLINE if member.weight else DRAINING)
                    for pool in balancer.pools
                    for member in (pool.members if pool.monitor else ())
                }
                statuses[row["id"]] = Status(row["version"], "", health, self.counters)
            await reports.record(db, service, self.name, HostReport(self.problem, statuses))
