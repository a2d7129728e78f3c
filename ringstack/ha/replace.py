"""The steps of `ringstack ha replace`, which runs on a controller node that remains.

The two remaining controllers must vote and replicate before anything is removed. The membership
list changes before the new member starts, so that every HAProxy can follow a failover to it.
"""

from __future__ import annotations

import secrets

import click

from core.errors import Refused, Unavailable
from core.installation import Installation
from ringstack.ha import requirements
from ringstack.ha.nodes import INSPECTION_S, RESTART_S, Nodes, resumable, retry
from ringstack.noded.cluster_state.activation import set_controllers
from ringstack.noded.database_cluster import messages
from ringstack.noded.database_cluster.configuration import peer_url
from ringstack.noded.database_cluster.layout import Cluster, Seat
from ringstack.noded.database_cluster.local_member import LocalMember
from ringstack.noded.database_cluster.messages import NodeReport
from ringstack.noded.database_cluster.record import read_record

CLONE_TIMEOUT_S = 600.0


class Replacement:
    """One run of the command. The constructor raises Refused for invalid node names."""

    def __init__(self, installation: Installation, old: str, new: str) -> None:
        self._installation = installation
        self._nodes = Nodes(installation)
        self._old, self._new = old, new
        membership = self._nodes.trust.membership()
        self.controllers = requirements.replaced_controllers(membership, old, new)
        self._is_listed = new in membership.controllers
        self._survivors = [name for name in self.controllers if name != new]
        if self._nodes.name not in self._survivors:
            text = f"run this command on a remaining controller: {' or '.join(self._survivors)}"
            raise Refused("WrongNode", text)

    async def run(self, *, install: bool) -> None:
        """Check the nodes, and perform the remaining steps.

        Raises:
            Refused: A check failed, and nothing was changed.
            Unavailable: A step failed or was interrupted.
        """
        record = read_record(self._installation)
        cluster = None if record is None else record.cluster
        click.echo(f"Checking node {self._new} and the remaining controllers")
        report = await self._check(cluster, install=install)
        is_complete = self._is_listed and requirements.is_replacement_complete(
            self._old, self._new, report.seat
        )
        with resumable(f"replace {self._old} {self._new}"):
            if is_complete:
                click.echo(f"Node {self._new} is already a controller, and {self._old} is not")
                await self._vacate_old()
                return
            if cluster is None:
                await self._set_controllers()
                return
            if report.missing_packages:
                await self._nodes.install({self._new: report}, self.controllers)
                report = await self._check(cluster, install=False)
            await self._replace_member(cluster, report)

    async def _check(self, cluster: Cluster | None, *, install: bool) -> NodeReport:
        new = self._new
        inspections, problems = await self._nodes.inspect_all([new], [new])
        for inspection in inspections.values():
            problems += requirements.node_problems(new, inspection)
            if cluster is None:
                continue
            report, version = inspection.report, cluster.postgresql_version
            problems += requirements.machine_problems(
                new, report, is_controller=True, install=install, database_bytes=0
            )
            if report.postgresql_versions and version not in report.postgresql_versions:
                problems.append(f"node {new} lacks PostgreSQL {version}: install that version")
        requirements.refuse_if_any(problems, f"make {new} a controller")
        if cluster is not None:
            requirements.check_survivors(await self._nodes.health(), self._survivors)
        return inspections[new].report

    async def _replace_member(self, cluster: Cluster, report: NodeReport) -> None:
        old, new, seat = self._old, self._new, report.seat
        health = await self._nodes.health()
        # An interrupted run has started this member, which may be the primary by now.
        is_started = (
            self._is_listed
            and seat is not None
            and (old != new or not seat.is_established)
            and any(each.name == new and each.has_etcd_quorum for each in health.controllers)
        )
        if not is_started:
            if health.database_primary not in self._survivors:
                click.echo(f"Moving the PostgreSQL primary to node {self._nodes.name}")
                member = LocalMember(self._installation)
                await member.switch_over(health.database_primary, self._nodes.name)
            await self._wait_for_survivors()
            if seat is not None:
                click.echo(f"Deleting the old database member on node {new}")
            await self._nodes.perform(new, messages.Vacate(seat.id if seat else ""))
        await self._set_controllers()
        if old != new:
            await self._vacate_old()
        if seat is None or not is_started:
            click.echo("Changing the members of etcd")
            await self._wait_for_survivors()
            await retry(self._change_etcd_members, RESTART_S)
            click.echo(f"Starting etcd and Patroni on node {new}")
            seat = Seat(secrets.token_hex(8), is_founder=False)
            await self._nodes.configure(new, cluster, seat)
        click.echo(f"Waiting for node {new} to copy the database")
        await self._nodes.wait_until_working(self.controllers, CLONE_TIMEOUT_S)
        await self._nodes.perform(new, messages.Establish(seat.id))

    async def _wait_for_survivors(self) -> None:
        """Wait until one remaining controller is the primary, and the other is its standby."""
        health = await self._nodes.wait_until_working(self._survivors, RESTART_S)
        if health.database_primary not in self._survivors:
            raise Unavailable("Moved", f"the primary has moved to node {health.database_primary}")

    async def _set_controllers(self) -> None:
        if self._old != self._new:
            click.echo(f"Recording the controllers {', '.join(self.controllers)}")
            await retry(lambda: set_controllers(self._installation, self.controllers), RESTART_S)

    async def _vacate_old(self) -> None:
        old = self._old
        if self._nodes.trust.membership().member(old) is None:
            return
        try:
            seat = (await retry(lambda: self._nodes.inspect(old), INSPECTION_S)).report.seat
        except Unavailable:
            click.echo(
                f"Node {old} is unreachable. If it returns, it stops its database member; "
                "repeat this command to delete the member's files and keys"
            )
            return
        click.echo(f"Deleting the database member on node {old}")
        await self._nodes.wait_until_working(self._survivors, RESTART_S)
        await self._nodes.perform(old, messages.Vacate(seat.id if seat else ""))

    async def _change_etcd_members(self) -> None:
        """Leave etcd with the remaining members, and an unstarted member for the new node."""
        local, new_url = LocalMember(self._installation), peer_url(self._nodes.member(self._new))
        is_added = False
        # Removing first keeps the quorum at two.
        for member in await local.etcd_members():
            if not member.name and member.peer_url == new_url:
                is_added = True
            elif member.name not in self._survivors:
                await local.remove_etcd_member(member.id)
        if not is_added:
            await local.add_etcd_member(new_url)
