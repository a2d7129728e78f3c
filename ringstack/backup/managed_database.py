"""Restore of the database that `ringstack ha` manages, onto new etcd and PostgreSQL members.

The nodes run during this restore, because their daemons create the members. No step is recorded, so
the command can be killed and repeated. It never deletes the files of a member that had data, and it
imports only into a database without tables.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from core.errors import Conflict, Refused, Unavailable
from core.installation import Installation
from core.real import RealEnv
from ringstack.database_snapshot import has_tables, import_snapshot
from ringstack.ha.nodes import RESTART_S, Nodes, retry
from ringstack.ha.sqlite_move import create_database
from ringstack.noded.controllers import query_status, require_signer
from ringstack.noded.database_cluster import messages
from ringstack.noded.database_cluster.layout import Seat
from ringstack.noded.database_cluster.messages import NodeReport
from ringstack.noded.database_cluster.record import read_record

BOOTSTRAP_TIMEOUT_S = 180.0
GUIDE = "docs/operations/backup.md"


def keeps_data(report: NodeReport) -> bool:
    """Return True if a controller has files that may hold the cloud's data. Pure.

    A founder gets data only after it is established, so the files of an interrupted start do not.
    """
    seat = report.seat
    is_unused = seat is None or (seat.is_founder and not seat.is_established)
    return bool(report.seat_files) and not is_unused


def check_nodes(reports: Mapping[str, NodeReport], controllers: Sequence[str]) -> None:
    """Raise Conflict unless the reports of all responding nodes allow a restore. Pure."""
    if silent := [name for name in controllers if name not in reports]:
        raise Conflict(
            "ControllersDown",
            f"these controllers do not respond: {', '.join(silent)}. Start them with `ringstack "
            f"up`. If they are lost, pass --sqlite-on (see {GUIDE})",
        )
    # See `ringstack.backup.preconditions.check_nodes_stopped` for the positions that such a node
    # holds.
    if serving := [name for name, report in reports.items() if report.daemons.get("apid") == ""]:
        raise Conflict(
            "NodesRunning",
            f"the APIs of these nodes still run on the previous database: {', '.join(serving)}. "
            f"If that database is lost, restart the nodes with `ringstack down` and `up`. To "
            f"replace an intact database, see {GUIDE}",
        )
    # A founder that was down at the end of `ha enable` has the data, but is not established.
    all_seats = {name: seat for name in controllers if (seat := reports[name].seat)}
    used_ids = {seat.id for seat in all_seats.values() if seat.is_established}
    with_data = {
        name: reports[name].seat_files
        for name, seat in all_seats.items()
        if keeps_data(reports[name]) or (reports[name].seat_files and seat.id in used_ids)
    }
    # An interrupted restore leaves founders that share their seat's ID, and an empty database.
    seats = [reports[name].seat if reports[name].seat_files else None for name in controllers]
    are_founders = all(seats) and len({seat.id for seat in seats if seat}) == 1
    if with_data and not are_founders:
        raise _has_files(with_data)


def _has_files(directories: Mapping[str, str]) -> Conflict:
    places = ", ".join(f"{directory} on node {name}" for name, directory in directories.items())
    return Conflict(
        "DatabaseNotEmpty",
        f"database files remain, and may be newer than the archive: {places}. To discard them, "
        "stop each such node, move the directory elsewhere, and start the node again",
    )


class ManagedRestore:
    """One restore, on a controller. The constructor raises Refused on any other node."""

    def __init__(self, installation: Installation, report: Callable[[str], None]) -> None:
        self._installation = installation
        self._report = report
        self._nodes = Nodes(installation)
        membership = self._nodes.trust.membership()
        record = read_record(installation)
        if record is None or not membership.controllers:
            raise Refused(
                "NoControllers",
                f"`ringstack ha enable` did not finish: pass --sqlite-on (see {GUIDE})",
            )
        require_signer(installation, membership)
        self._cluster, self._controllers = record.cluster, membership.controllers

    async def run(self, snapshot: Path, before_import: Callable[[], None]) -> None:
        """Create the members if they are lost, and import a snapshot.

        Raises:
            Conflict: A node is not ready for a restore, or the database is not empty.
            Unavailable: A step failed, and the command can be repeated.
        """
        self._report("checking all nodes")
        await retry(self._check_gossip, RESTART_S)
        names = [member.name for member in self._nodes.trust.membership().members]
        inspections, _ = await self._nodes.inspect_all(names, self._controllers)
        reports = {name: inspection.report for name, inspection in inspections.items()}
        check_nodes(reports, self._controllers)
        seat = reports[self._nodes.name].seat
        if seat is None or not any(keeps_data(reports[name]) for name in self._controllers):
            seat = await self._create_members(reports)
        self._report("waiting for PostgreSQL to replicate")
        await self._nodes.wait_until_working(self._controllers, BOOTSTRAP_TIMEOUT_S)
        for name in self._controllers:
            await self._nodes.perform(name, messages.Establish(seat.id))
        url = self._installation.config().database
        await retry(lambda: create_database(self._installation, replace=False), RESTART_S)
        if await retry(lambda: has_tables(url), RESTART_S):
            raise _has_files({name: reports[name].seat_files for name in self._controllers})
        before_import()
        self._report("importing the database into PostgreSQL")
        await import_snapshot(snapshot, url)

    async def _check_gossip(self) -> None:
        """Raise Unavailable until the responding nodes have the same ring and membership list.

        The restored rows can be older than both. A node replaces them with its own files before it
        changes them, so those files must be the newest, or a number would be issued twice.
        """
        env, members = RealEnv(), self._nodes.trust.membership().members
        queries = (query_status(env, self._installation, member) for member in members)
        statuses = [status for status in await asyncio.gather(*queries) if status]
        if len({(status.ring, status.roster) for status in statuses}) > 1:
            raise Unavailable("OldList", "the nodes have different rings or membership lists")

    async def _create_members(self, reports: Mapping[str, NodeReport]) -> Seat:
        for name in self._controllers:
            old = reports[name].seat
            await self._nodes.perform(name, messages.Vacate(old.id if old else "", keep_keys=True))
        seat = Seat(secrets.token_hex(8), is_founder=True)
        for name in self._controllers:
            self._report(f"starting new etcd and PostgreSQL members on node {name}")
            await self._nodes.configure(name, self._cluster, seat)
        return seat
