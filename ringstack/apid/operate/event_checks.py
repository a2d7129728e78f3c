"""The findings about undelivered bucket events, for `ringstack doctor`."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence

from core.duration import duration
from core.env import Env
from core.errors import RingstackError
from core.installation import Installation
from ringstack.apid.operate.health_checks import RESPONSE_TIMEOUT_S, Finding
from store.changes.backlog import REPLICATION, SCAN, BacklogStatus
from store.cluster_store import ClusterStore
from store.connect import connect

NAME = "bucket events"
LISTED_MAX = 10
DELAY_MAX_S = 60.0  # A backlog without an error is normal until it is this old.


async def check_events(env: Env, installation: Installation) -> list[Finding]:
    """Return a finding for each bucket whose events are delayed."""
    cluster = connect(installation, env)
    try:
        async with asyncio.timeout(2 * RESPONSE_TIMEOUT_S):
            await cluster.wait_up(RESPONSE_TIMEOUT_S / 3)
            statuses = await ClusterStore(cluster).changes.backlogs.statuses()
    except (RingstackError, TimeoutError):
        return [Finding(NAME, True, "not checked, because the object store is down", note=True)]
    finally:
        cluster.close()
    return list(backlog_findings(statuses, env.wall_us()))


def backlog_findings(statuses: Sequence[BacklogStatus], now_us: int) -> Iterator[Finding]:
    """Yield the oldest delayed backlogs, with the reason for the delay. Pure.

    They are only notes, because a project can cause them by filling its own queue.
    """
    delayed = [
        status
        for status in sorted(statuses, key=lambda status: status.oldest_us)
        if status.address.consumer != SCAN
        if status.error or now_us - status.oldest_us > DELAY_MAX_S * 1e6
    ]
    for status in delayed[:LISTED_MAX]:
        address, age = status.address, duration(max(0, now_us - status.oldest_us) / 1e6)
        text = (
            f"{status.count} of bucket {address.container!r} ({address.account}) have not reached "
            f"{address.destination}, the oldest for {age}; writes are not affected"
        )
        reason = f". The last attempt failed: {status.error}" if status.error else ""
        name = "replicated changes" if address.consumer == REPLICATION else NAME
        yield Finding(name, True, text + reason, note=True)
    if len(delayed) > LISTED_MAX:
        text = f"{len(delayed) - LISTED_MAX} more backlogs are delayed"
        yield Finding(NAME, True, text, note=True)
