"""The first lines of the status commands: the effect of the cloud's state on its users."""

from __future__ import annotations

import asyncio

from core.errors import RingstackError
from core.installation import Installation
from core.node_health import record_clock_skew
from core.real import RealEnv
from ringstack.apid.operate.effects import api_effects, node_effects
from ringstack.apid.operate.health_checks import Finding
from ringstack.apid.operate.node_comparison import compare_nodes
from ringstack.apid.operate.survey import NAME, query_storage, survey_cloud, view_nodes

START_TIMEOUT_S = 1.5  # Other nodes may be down, and a start must not wait long for them.


def survey_findings(installation: Installation) -> list[Finding]:
    """Return the findings about availability, followed by the comparison of the nodes."""
    try:
        survey = asyncio.run(survey_cloud(RealEnv(), installation))
    except RingstackError as error:
        return [Finding(NAME, False, f"unknown: {error.message}")]
    return survey.availability() + survey.comparison()


def check_started_node(installation: Installation) -> tuple[list[str], list[str]]:
    """Return the outages and the differences between nodes, for a node that has just started.

    A wrong clock is also recorded, so that the health check fails before the node daemon runs.
    """

    async def query() -> tuple[list[str], list[str]]:
        env, config = RealEnv(), installation.config()
        nodes, storage = await asyncio.gather(
            view_nodes(env, installation, START_TIMEOUT_S, is_running=True),
            query_storage(env, installation, None, START_TIMEOUT_S),
        )
        for node in nodes:
            if node.name == config.node and node.skew_s is not None:
                record_clock_skew(installation, node.skew_s)
        # Another node may be starting too, and its node daemon starts after its APIs.
        apis = api_effects([node for node in nodes if node.is_up], has_sqlite=not config.database)
        differences = [finding.text for finding in compare_nodes(nodes) if not finding.good]
        return [*storage, *apis, *node_effects(nodes)], differences

    return asyncio.run(query())
