"""The planned move of the PostgreSQL primary, for `ringstack ha switchover`."""

from __future__ import annotations

import click

from core.errors import Refused
from core.installation import Installation
from ringstack.ha.nodes import RESTART_S, Nodes
from ringstack.noded.database_cluster.local_member import LocalMember
from ringstack.noded.database_cluster.record import is_managed


async def switch_over(installation: Installation, candidate: str) -> str:
    """Move the primary to `candidate`, or to any standby if that is empty, and return its node.

    Raises:
        Refused: The database is not managed, or the nodes do not allow a switchover.
        Unavailable: The switchover failed.
    """
    if not is_managed(installation.config().database):
        raise Refused(
            "NotManaged", "this cloud's database was not created by `ringstack ha enable`"
        )
    member, nodes = LocalMember(installation), Nodes(installation)
    health = await nodes.health()
    working = [report.name for report in health.controllers if health.is_working(report.name)]
    if len(working) < 2 or (candidate and candidate not in working):
        text = f"{candidate or 'no node'} is {'not ' * bool(candidate)}a working standby"
        raise Refused("NoStandby", f"{text}: see `ringstack ha status`")
    if candidate == health.database_primary:
        return candidate
    click.echo(f"Moving the PostgreSQL primary away from node {health.database_primary}")
    await member.switch_over(health.database_primary, candidate)
    return (await nodes.wait_until_working(working, RESTART_S)).database_primary
