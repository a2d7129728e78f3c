"""The steps of `ringstack ha enable`.

No step is recorded. Each run derives the remaining steps from the nodes' reports, so the command
can be killed at any point and repeated.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Sequence

import click
import msgspec

from core.backup_status import backup_directory
from core.errors import Refused, Unavailable
from core.installation import Installation
from ringstack.ha import requirements
from ringstack.ha.nodes import INSPECTION_S, RESTART_S, Nodes, resumable, retry
from ringstack.ha.sqlite_move import move_to_postgresql, retire_sqlite
from ringstack.noded.backup.create import create_local_archive
from ringstack.noded.cluster_state.activation import activate
from ringstack.noded.database_cluster import certificates, messages
from ringstack.noded.database_cluster.layout import CLIENT, MEMBER, Cluster, Record, Seat
from ringstack.noded.database_cluster.messages import NodeReport
from ringstack.noded.database_cluster.record import is_managed, read_record, write_record

BOOTSTRAP_TIMEOUT_S = 120.0
BOOTSTRAP_ATTEMPTS = 2
API_TIMEOUT_S = 180.0


class Enabling:
    """One run of the command, on the primary node.

    The constructor raises Refused if the cloud has too few nodes or `requested` is invalid.
    """

    def __init__(self, installation: Installation, requested: Sequence[str]) -> None:
        self._installation = installation
        self._nodes = Nodes(installation)
        self._reports: dict[str, NodeReport] = {}
        self._absent: set[str] = set()
        database = installation.config().database
        self._is_external = bool(database) and not is_managed(database)
        self._is_moved = is_managed(database)
        self.controllers = self._select_controllers(requested)

    def _select_controllers(self, requested: Sequence[str]) -> tuple[str, ...]:
        membership, record = self._nodes.trust.membership(), read_record(self._installation)
        earlier = membership.controllers or (record.cluster.first_controllers if record else ())
        if not (membership.controllers or self._is_moved):
            is_valid = all(map(membership.member, earlier))
            return requirements.select_controllers(
                membership, requested or (earlier if is_valid else ())
            )
        if requested and set(requested) != set(earlier):
            raise Refused(
                "OtherControllers",
                f"the controllers are already {', '.join(earlier)}: omit --controllers, and change "
                "them with `ringstack ha replace`",
            )
        return earlier

    async def run(self, *, install: bool) -> None:
        """Check all nodes, and perform the remaining steps.

        Raises:
            Refused: A check failed, and nothing was changed.
            Unavailable: A step failed or was interrupted.
        """
        click.echo(f"Checking all nodes; the controllers are {', '.join(self.controllers)}")
        await self._check(install=install)
        with resumable("enable"):
            if not self._is_external and self._lacks_packages():
                await self._nodes.install(self._reports, self.controllers)
                await self._check(install=False)
            if not (self._is_moved or self._nodes.trust.membership().controllers):
                await self._back_up()
            if not self._is_external:
                await self._enable_managed_database()
            click.echo("Moving the cluster state into the database")
            await retry(lambda: activate(self._installation, self.controllers), INSPECTION_S)
            if self._absent:
                names = ", ".join(sorted(self._absent))
                raise Unavailable("Absent", f"these nodes did not respond: {names}")

    def _node_names(self) -> set[str]:
        return {member.name for member in self._nodes.trust.membership().members}

    async def _check(self, *, install: bool) -> None:
        names = self._node_names()
        inspections, problems = await self._nodes.inspect_all(names, self.controllers)
        self._reports = {name: inspection.report for name, inspection in inspections.items()}
        # After the move, a lost controller can be replaced only once the activation has begun.
        if self._is_moved and not self._nodes.trust.membership().controllers:
            self._absent, problems = names - inspections.keys(), []
        for name, inspection in inspections.items():
            problems += requirements.node_problems(name, inspection)
        if not self._is_external:
            problems += self._database_problems(install=install)
        requirements.refuse_if_any(problems, "enable high availability")
        if not (self._is_moved or self._is_external or self._lacks_packages()):
            self._postgresql_version()

    def _lacks_packages(self) -> bool:
        return any(report.missing_packages for report in self._reports.values())

    def _database_problems(self, *, install: bool) -> list[str]:
        sqlite, record = self._installation.database_file, read_record(self._installation)
        problems = requirements.service_problems(self._reports, self._nodes.name)
        for name, report in self._reports.items():
            problems += requirements.machine_problems(
                name,
                report,
                is_controller=name in self.controllers,
                install=install,
                database_bytes=sqlite.stat().st_size if sqlite.exists() else 0,
            )
            has_data = report.database or (report.seat and report.seat.is_established)
            is_ours = record is not None and report.cluster_id in {"", record.cluster.id}
            if has_data and not (self._is_moved and is_ours):
                problems.append(
                    f"node {name} uses a PostgreSQL database that this node does not use, and that "
                    "may have newer data: restore a backup of the highly available cloud instead"
                )
        if self._is_moved and record is None:
            problems.append(f"{self._installation.data}/ha is missing: restore it from a backup")
        return problems

    def _postgresql_version(self) -> int:
        return requirements.common_version({name: self._reports[name] for name in self.controllers})

    async def _back_up(self) -> None:
        name = time.strftime("before-ha-%Y%m%dT%H%M%SZ.age", time.gmtime())
        path = backup_directory(self._installation) / name
        click.echo(f"Backing up the database, the keys and the settings to {path}")
        await asyncio.to_thread(create_local_archive, self._installation, path)

    async def _enable_managed_database(self) -> None:
        if not self._is_moved:
            cluster = await self._start_cluster()
            await move_to_postgresql(self._installation, cluster.id)
        if retired := retire_sqlite(self._installation):
            click.echo(f"The old database is now {retired}; delete it after the next backup")
        record = read_record(self._installation)
        assert record is not None
        switched: set[str] = set()
        # A node that joins meanwhile can still receive the SQLite settings.
        while names := self._node_names() - switched - self._absent:
            for name in sorted(names):
                await self._switch(name, record.cluster)
            switched |= names
        click.echo("Waiting for the APIs on all nodes")
        await retry(lambda: self._check_apis(sorted(switched)), API_TIMEOUT_S)
        await self._nodes.perform(self._nodes.name, messages.DropConnections())

    async def _start_cluster(self) -> Cluster:
        """Start a healthy cluster. Its data is disposable, so a failed attempt is discarded."""
        cluster = self._describe_cluster()
        seats = {self._reports[name].seat for name in self.controllers}
        record = read_record(self._installation)
        is_resumed = record is not None and record.cluster == cluster and len(seats) == 1
        seat = seats.pop() if is_resumed else None
        for attempts_left in reversed(range(BOOTSTRAP_ATTEMPTS)):
            if seat is None:
                await self._discard_seats()
                write_record(self._installation, Record(cluster))
                seat = Seat(secrets.token_hex(8), is_founder=True)
            for name in self._reports:
                is_controller = name in self.controllers
                daemons = "etcd, Patroni and HAProxy" if is_controller else "HAProxy"
                click.echo(f"Starting {daemons} on node {name}")
                await self._nodes.configure(name, cluster, seat if is_controller else None)
            click.echo("Waiting for PostgreSQL to replicate")
            try:
                await self._nodes.wait_until_working(self.controllers, BOOTSTRAP_TIMEOUT_S)
                break
            except Unavailable as error:
                text = f"the database cluster did not start ({error.message})"
                if not attempts_left:
                    advice = "check the firewalls, and see `ringstack logs etcd patroni`"
                    raise Unavailable(error.code, f"{text}: {advice}") from None
                click.echo(f"Starting again with empty members, because {text}")
                seat = None
        return cluster

    def _describe_cluster(self) -> Cluster:
        version = self._postgresql_version()
        if record := read_record(self._installation):
            return msgspec.structs.replace(
                record.cluster, first_controllers=self.controllers, postgresql_version=version
            )
        click.echo("Creating the certificate authorities of the database cluster")
        cluster_id = secrets.token_hex(8)
        authorities: dict[str, str] = {
            kind: certificates.create_authority(self._installation, kind, cluster_id)
            for kind in (MEMBER, CLIENT)
        }
        return Cluster(cluster_id, self.controllers, version, authorities)

    async def _discard_seats(self) -> None:
        for name in self._reports:
            report = (await retry(lambda: self._nodes.inspect(name), RESTART_S)).report  # noqa: B023
            if report.cluster_id:
                seat_id = report.seat.id if report.seat else ""
                await self._nodes.perform(name, messages.Vacate(seat_id, name == self._nodes.name))

    async def _switch(self, name: str, cluster: Cluster) -> None:
        report = (await retry(lambda: self._nodes.inspect(name), RESTART_S)).report
        if report.seat and report.seat.is_founder and not report.seat.is_established:
            await self._nodes.perform(name, messages.Establish(report.seat.id))
        if report.cluster_id != cluster.id:
            await self._nodes.configure(name, cluster, None)
        if not report.database and name != self._nodes.name:
            click.echo(f"Starting the APIs on node {name}")
            await self._nodes.perform(name, messages.UseDatabase(cluster.id))

    async def _check_apis(self, names: Sequence[str]) -> None:
        for name, inspection in zip(
            names, await asyncio.gather(*map(self._nodes.inspect, names)), strict=True
        ):
            report = inspection.report
            state = report.daemons.get("apid", "starting") if report.database else "starting"
            if state:
                raise Unavailable("NoApi", f"apid on node {name} is {state}")
