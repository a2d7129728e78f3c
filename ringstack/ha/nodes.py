"""The steps and queries that `ha enable` and `ha replace` send to the nodes."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import time
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from typing import TypeVar

import click

from core.errors import Conflict, NotFound, RingstackError, Unavailable
from core.installation import Installation
from core.real import RealEnv
from core.rpc.membership import Member
from ringstack.ha.requirements import Inspection, skew_s
from ringstack.noded import wire
from ringstack.noded.database_cluster import certificates, messages
from ringstack.noded.database_cluster.health import query_health
from ringstack.noded.database_cluster.layout import CLIENT, MEMBER, Cluster, Seat
from ringstack.noded.database_cluster.messages import NodeReport
from ringstack.noded.database_cluster.node_client import NodeClient
from ringstack.noded.database_cluster.record import authority_key_path
from ringstack.noded.database_cluster.verdict import Health

QUERY_TIMEOUT_S = 10.0
STEP_TIMEOUT_S = 120.0
INSTALL_TIMEOUT_S = 1800.0
RESTART_S = 60.0  # The time that a node daemon may take to restart.
INSPECTION_S = 6.0
POLL_S = 1.0
NOTICE_S = 15.0
QUERIES_MAX = 32
T = TypeVar("T")


class Nodes:
    """The nodes of the cloud, as seen from the primary node or a controller."""

    def __init__(self, installation: Installation) -> None:
        self.installation = installation
        self.name = installation.config().node
        self._env = RealEnv()
        self._client = NodeClient(self._env, installation)
        self.trust = self._client.trust
        self._limit = asyncio.Semaphore(QUERIES_MAX)

    def member(self, name: str) -> Member:
        """Return a node's entry in the membership list, or raise NotFound."""
        if (member := self.trust.membership().member(name)) is None:
            raise NotFound("UnknownNode", f"there is no node {name}: see `ringstack node list`")
        return member

    async def inspect(self, name: str, *, is_controller: bool = False) -> Inspection:
        """Return a node's report for a role. Raises Unavailable or Conflict."""
        async with self._limit:
            sent_us = self._env.wall_us()
            report = await self._client.call(
                self.member(name), wire.DATABASE_INSPECT, is_controller, NodeReport, QUERY_TIMEOUT_S
            )
        return Inspection(report, skew_s(report, sent_us, self._env.wall_us()))

    async def inspect_all(
        self, names: Collection[str], controllers: Collection[str]
    ) -> tuple[dict[str, Inspection], list[str]]:
        """Return the inspections of the nodes that respond, and a problem for each other node."""
        inspections, problems = {}, []

        async def inspect(name: str) -> None:
            try:
                inspections[name] = await retry(
                    lambda: self.inspect(name, is_controller=name in controllers), INSPECTION_S
                )
            except Unavailable as error:
                problems.append(f"{error.message}: start it with `ringstack up`, or remove it")
            except Conflict as error:
                problems.append(error.message)

        await asyncio.gather(*map(inspect, names))
        return dict(sorted(inspections.items())), sorted(problems)

    async def perform(self, name: str, step: messages.Step) -> dict[str, bytes]:
        """Perform a step on a node, and repeat it while the node does not respond."""
        timeout_s = INSTALL_TIMEOUT_S if isinstance(step, messages.Install) else STEP_TIMEOUT_S
        call = (self.member(name), wire.DATABASE_STEP, messages.StepRequest(step))
        return await retry(lambda: self._client.call(*call, dict[str, bytes], timeout_s), RESTART_S)

    async def install(
        self, reports: Mapping[str, NodeReport], controllers: Collection[str]
    ) -> None:
        """Install the missing packages, one node at a time."""
        for name, report in reports.items():
            if report.missing_packages:
                click.echo(f"Installing {', '.join(report.missing_packages)} on node {name}")
                await self.perform(name, messages.Install(name in controllers))

    async def configure(self, name: str, cluster: Cluster, seat: Seat | None) -> None:
        """Issue a node's certificates, and give it the cluster's description and its seat."""
        kinds = messages.CreateKeys((CLIENT, MEMBER) if seat else (CLIENT,))
        public_keys = await self.perform(name, kinds)
        issued: dict[str, bytes] = {
            kind: certificates.issue(self.installation, kind, self.member(name), public_keys[kind])
            for kind in kinds.kinds
        }
        authority_keys: dict[str, bytes] = {
            kind: authority_key_path(self.installation, kind).read_bytes()
            for kind in (kinds.kinds if seat else ())
        }
        await self.perform(name, messages.Configure(cluster, issued, seat, authority_keys))

    async def health(self) -> Health:
        """Return the health of the managed database, whose record this node must have."""
        health = await query_health(self._env, self.installation)
        assert health is not None
        return health

    async def wait_until_working(self, names: Collection[str], timeout_s: float) -> Health:
        """Wait until these controllers serve the database, or raise Unavailable."""

        async def check() -> Health:
            health = await self.health()
            if not all(map(health.is_working, names)):
                raise Unavailable("NotHealthy", "; ".join(health.problems))
            return health

        return await retry(check, timeout_s)


async def retry(attempt: Callable[[], Awaitable[T]], timeout_s: float) -> T:
    """Repeat `attempt` while it raises Unavailable, for `timeout_s`, and show the reason."""
    started_s = noticed_s = time.monotonic()
    while True:
        try:
            return await attempt()
        except Unavailable as error:
            now_s = time.monotonic()
            if now_s - started_s > timeout_s:
                raise
            if now_s - noticed_s > NOTICE_S:
                noticed_s = now_s
                click.echo(f"  still waiting: {error.message}", err=True)
        await asyncio.sleep(POLL_S)


@contextlib.contextmanager
def exclusive_command(installation: Installation) -> Iterator[None]:
    """Keep other `ha` commands on this node out of the block.

    Raises:
        Conflict: Another command is running, or the cloud is stopped.
    """
    if installation.supervisor_pid() is None:
        raise Conflict("NotRunning", "this node is not running: start it with `ringstack up`")
    descriptor = os.open(installation.run, os.O_RDONLY | os.O_DIRECTORY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Conflict("Busy", "another `ringstack ha` command is running: wait") from None
        yield
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def resumable(command: str) -> Iterator[None]:
    """Add to an error or an interruption in the block that the operator can repeat the command."""
    advice = f"No data is lost. Run `ringstack ha {command}` again to continue."
    try:
        yield
    except RingstackError as error:
        raise Unavailable(error.code, f"{error.message}\n{advice}") from None
    except (KeyboardInterrupt, asyncio.CancelledError):
        raise Unavailable("Interrupted", f"the command was interrupted. {advice}") from None
