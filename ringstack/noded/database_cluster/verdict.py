"""The health of the database cluster, derived from the reports of its controllers. Pure."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

HEALTHY, DEGRADED, UNAVAILABLE = "healthy", "degraded", "unavailable"
PRIMARY, STANDBY = "primary", "standby"
LAG_BYTES_MAX = 16 << 20  # One WAL segment.
FULL_BYTES = 16 << 20  # With less free space, PostgreSQL cannot create its next WAL segment.


class ControllerHealth(msgspec.Struct, frozen=True):
    """The state of one controller's etcd and PostgreSQL.

    Attributes:
        name: The node's name.
        is_reachable: False if the node daemon did not respond. The other fields are then unknown.
        problem: The reason why the node's daemons cannot run, if it is known.
        has_etcd_quorum: True if the node's etcd has completed a read through a majority.
        is_etcd_leader: True if the node's etcd is the Raft leader.
        etcd_members: The names in etcd's member list. A member that has never started has its URL.
        role: `PRIMARY`, `STANDBY`, or "" if PostgreSQL has neither role.
        state: Patroni's state, such as "running", "streaming" or "creating replica".
        timeline: PostgreSQL's timeline, which each failover raises.
        wal_bytes: The WAL position that the server has written or replayed.
        standbys: On the primary, the `sync_state` of each streaming standby by node name.
        free_bytes: The free space on the disk of etcd and PostgreSQL.
        size_bytes: The size of that disk, or 0 if it is unknown.
    """

    name: str
    is_reachable: bool = True
    problem: str = ""
    has_etcd_quorum: bool = False
    is_etcd_leader: bool = False
    etcd_members: tuple[str, ...] = ()
    role: str = ""
    state: str = ""
    timeline: int = 0
    wal_bytes: int = 0
    standbys: dict[str, str] = {}
    free_bytes: int = 0
    size_bytes: int = 0

    @property
    def is_full(self) -> bool:
        """True if the disk of etcd and PostgreSQL is known to be full."""
        return bool(self.size_bytes) and self.free_bytes < FULL_BYTES


class Health(msgspec.Struct, frozen=True):
    """The state of the database cluster.

    Attributes:
        verdict: `HEALTHY` if any controller may fail, `DEGRADED` if the database accepts writes but
            a controller has a problem, or else `UNAVAILABLE`.
        problems: One sentence for each problem.
        database_primary: The node that runs the PostgreSQL primary, or "".
        controllers: The controllers' reports.
        lag_bytes: The replay lag of each standby, by node name.
    """

    verdict: str
    problems: tuple[str, ...]
    database_primary: str
    controllers: tuple[ControllerHealth, ...]
    lag_bytes: dict[str, int]

    def is_working(self, name: str) -> bool:
        """Return True if a controller votes in etcd and is the primary or a synchronous standby."""
        votes = any(report.name == name and report.has_etcd_quorum for report in self.controllers)
        return votes and self.serves_database(name)

    def serves_database(self, name: str) -> bool:
        """Return True if a controller runs the primary or a synchronous standby."""
        return any(
            report.name == self.database_primary
            and name in {report.name, *synchronous_standbys(report)}
            for report in self.controllers
        )


def assess(controllers: Sequence[ControllerHealth]) -> Health:
    """Return the health of a cluster, given one report for each controller."""
    # A deposed primary can report its old role until it notices the failover.
    primaries = [report for report in controllers if report.role == PRIMARY]
    primary = max(primaries, key=lambda report: report.timeline, default=None)
    lag_bytes = {
        report.name: max(0, primary.wal_bytes - report.wal_bytes)
        for report in controllers
        if primary is not None and report.role == STANDBY
    }
    names = sorted(report.name for report in controllers)
    problems = [
        problem
        for report in controllers
        for problem in _problems_of(report, primary, lag_bytes.get(report.name, 0))
    ]
    members = next((report.etcd_members for report in controllers if report.has_etcd_quorum), ())
    if members and sorted(members) != names:
        problems.append(f"the members of etcd are {', '.join(members)}, not {', '.join(names)}")
    verdict = DEGRADED if problems else HEALTHY
    if primary is None:
        verdict = UNAVAILABLE
        problems.insert(0, "no reachable controller runs the PostgreSQL primary")
    elif not synchronous_standbys(primary):
        verdict = UNAVAILABLE
        problems.insert(0, "writes wait, because PostgreSQL has no synchronous standby")
    elif primary.is_full:
        verdict = UNAVAILABLE
        problems.insert(0, f"the disk of the PostgreSQL primary on node {primary.name} is full")
    primary_name = "" if primary is None else primary.name
    return Health(verdict, tuple(problems), primary_name, tuple(controllers), lag_bytes)


def synchronous_standbys(primary: ControllerHealth) -> list[str]:
    """Return the nodes whose standbys can confirm a commit of the primary."""
    return [name for name, state in primary.standbys.items() if state in {"quorum", "sync"}]


def _problems_of(
    report: ControllerHealth, primary: ControllerHealth | None, lag_bytes: int
) -> list[str]:
    name = report.name
    if not report.is_reachable:
        return [f"node {name} is unreachable"]
    if report.problem:
        return [f"node {name}: {report.problem}"]
    problems = [] if report.has_etcd_quorum else [f"etcd on node {name} is down or has no quorum"]
    if report.is_full and report is not primary:
        problems.append(f"the disk of etcd and PostgreSQL on node {name} is full")
    if not report.role:
        problems.append(f"PostgreSQL on node {name} is not ready ({report.state})")
    elif primary is not None and report is not primary:
        if name not in synchronous_standbys(primary):
            problems.append(
                f"PostgreSQL on node {name} is not a synchronous standby (if that persists, run "
                f"`ringstack ha replace {name} {name}` on another controller)"
            )
        elif lag_bytes > LAG_BYTES_MAX:
            problems.append(f"PostgreSQL on node {name} is {lag_bytes >> 20} MiB behind")
    return problems
