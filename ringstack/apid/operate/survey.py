"""One query of all nodes, devices and the database, for the start of every status report."""

from __future__ import annotations

import asyncio
import contextlib
from typing import NamedTuple

from core.clock_skew import skews_s
from core.env import Env
from core.errors import RingstackError
from core.installation import Installation
from core.rpc.link import Link
from core.rpc.membership import Member
from core.rpc.mtls import Trust
from ringstack.apid.operate import effects
from ringstack.apid.operate.effects import NodeView
from ringstack.apid.operate.health_checks import Finding
from ringstack.apid.operate.node_comparison import compare_nodes
from ringstack.noded import wire
from ringstack.noded.database_cluster.health import query_health
from ringstack.noded.database_cluster.record import is_managed
from ringstack.noded.gossip import call_node
from ringstack.noded.node_report import NodeReport, build_report
from store.cluster import Cluster
from store.connect import connect
from store.statuses import statuses_of

NAME = "availability"
TIMEOUT_S = 3.0


class Survey(NamedTuple):
    """The state of a cloud from the point of view of one node.

    Attributes:
        nodes: All members.
        outages: One sentence for each thing that users cannot do now.
    """

    nodes: list[NodeView]
    outages: list[str]

    def availability(self) -> list[Finding]:
        """Return the findings with which a report starts. There is at least one."""
        findings = [Finding(NAME, False, outage) for outage in self.outages]
        notes = [Finding(NAME, True, text, True) for text in effects.absence_effects(self.nodes)]
        return (findings or [Finding(NAME, True, effects.ALL_AVAILABLE)]) + notes

    def comparison(self) -> list[Finding]:
        """Return the findings about the nodes' settings, releases and clocks."""
        return list(compare_nodes(self.nodes))


async def survey_cloud(
    env: Env, installation: Installation, cluster: Cluster | None = None
) -> Survey:
    """Query the nodes, the devices and the database concurrently.

    `cluster` is the connection to the devices, if the caller is a daemon of this node.

    Raises:
        Corrupt: A file of this node is damaged.
    """
    nodes, storage, database = await asyncio.gather(
        view_nodes(env, installation, is_running=cluster is not None),
        query_storage(env, installation, cluster),
        _query_database(env, installation),
    )
    apis = database or effects.api_effects(nodes, has_sqlite=not installation.config().database)
    return Survey(nodes, [*storage, *apis, *effects.node_effects(nodes)])


async def view_nodes(
    env: Env, installation: Installation, timeout_s: float = TIMEOUT_S, *, is_running: bool = False
) -> list[NodeView]:
    """Return a view of each member, or of the only node.

    With `is_running`, the caller has just started this node or is one of its daemons. The caller
    then has the node's clock, and the node daemon, which starts last, is not queried.
    """
    config, trust = installation.config(), Trust(installation.identity)

    async def own_view() -> NodeView:
        runs_apis = not config.identity
        if not is_running and installation.supervisor_pid() is None:
            return NodeView(config.node, False, runs_apis)
        report = await env.offload(lambda: build_report(installation, env.wall_us()))
        return NodeView(config.node, True, runs_apis, report)

    if config.cluster_listen is None:
        return [await own_view()]
    membership, key = trust.membership(), installation.secrets().cluster_key

    async def view(member: Member) -> NodeView:
        is_own = member.name == config.node
        if is_own and is_running:
            return await own_view()
        node = NodeView(
            member.name, False, bool(config.database) or member.name == membership.keeper
        )
        link = Link(env, member.address, key, trust=trust, node=member.name)
        with contextlib.closing(link):
            node = await _query_node(env, link, node, timeout_s)
        return await own_view() if is_own and not node.is_up else node

    nodes = await asyncio.gather(*map(view, membership.members))
    clocks_s = {node.name: node.clock_s for node in nodes if node.report}
    skews = skews_s(clocks_s, membership.clock_arbiter)
    return [node._replace(skew_s=skews.get(node.name)) for node in nodes]


async def _query_node(env: Env, link: Link, node: NodeView, timeout_s: float) -> NodeView:
    if not await link.wait_up(timeout_s):
        return node
    with contextlib.suppress(RingstackError):  # An older release does not know the operation.
        body = await call_node(link, wire.REPORT, timeout_s=timeout_s)
        report = wire.decode(body, NodeReport)
        clock_s = (report.wall_us - env.wall_us()) / 1e6
        return node._replace(is_up=True, report=report, clock_s=clock_s)
    with contextlib.suppress(RingstackError):
        await call_node(link, wire.STATUS, timeout_s=timeout_s)
        return node._replace(is_up=True)
    return node


async def query_storage(
    env: Env, installation: Installation, cluster: Cluster | None, timeout_s: float = TIMEOUT_S
) -> list[str]:
    """Return the effects of the devices that are unreachable from this node, failed or full."""
    with contextlib.ExitStack() as stack:
        if cluster is None:
            cluster = connect(installation, env, background=True)
            stack.callback(cluster.close)
            await cluster.wait_up(timeout_s)
        epoch, statuses = cluster.epoch, await statuses_of(cluster)
        ids = {device.id for device in epoch.devices}
        return list(effects.storage_effects(epoch, [s for s in statuses if s.device in ids]))


async def _query_database(env: Env, installation: Installation) -> list[str]:
    url = installation.config().database
    if not url:
        return []
    if is_managed(url):
        health = await query_health(env, installation)
        return [] if health is None else list(effects.database_effects(health))
    from core.sql.database import Database
    from ringstack.apid.database_watch import probe  # Imports the database library.

    database = Database(url)
    try:
        reason = await probe(database)
    finally:
        await database.close()
    if reason is None:
        return []
    return [f"{effects.APIS} are unavailable, because the database is unreachable: {reason}"]
