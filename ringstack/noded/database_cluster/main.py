"""The supervised process that runs HAProxy, etcd or Patroni.

Run it as `python -m ringstack.noded.database_cluster.main --data DIR NAME`. It writes the program's
configuration, copies its output to the log, and exits when the program exits.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import sys
from pathlib import Path

from core.errors import RingstackError, describe
from core.installation import Installation
from core.observability.metrics import Metrics
from core.runtime import daemon
from ringstack.noded.database_cluster import layout, programs
from ringstack.noded.database_cluster.process import Child

log = logging.getLogger("ringstack.database_cluster")

PROGRAMS: dict[str, type[programs.Program]] = {
    layout.HAPROXY: programs.HaProxy,
    layout.ETCD: programs.Etcd,
    layout.PATRONI: programs.Patroni,
}
POLL_S = 0.5
RETRY_S = 1.0
START_NOTICE_S = 2.0


async def start_when_possible(program: programs.Program, stop: asyncio.Task[None]) -> Child | None:
    """Start the program once its prerequisites are met, or return None after a stop signal."""
    reported = ""
    while not stop.done():
        # `ringstack up` must not wait, for example for an unreachable controller.
        notice = asyncio.get_running_loop().call_later(
            START_NOTICE_S, daemon.report_waiting, reported or "its configuration"
        )
        try:
            return await program.start()
        except (RingstackError, OSError) as error:
            if reported != (reported := describe(error)):
                log.error("waiting for %s", reported)
                daemon.report_waiting(reported)
        finally:
            notice.cancel()
        await asyncio.wait([stop], timeout=RETRY_S)
    return None


async def serve(data: Path, name: str) -> None:
    """Run a program until it exits or this process receives a stop signal."""
    program = PROGRAMS[name](Installation(data))
    stop = asyncio.create_task(daemon.wait_for_signal(asyncio.Event()))
    child = await start_when_possible(program, stop)
    if child is None:
        return
    # The node's metrics count a daemon without this port as down.
    daemon.report_ready(program.ports() | {"metrics": await daemon.serve_metrics(Metrics())})
    try:
        while child.status is None and not stop.done():
            try:
                child = await program.follow_changes(child)
            except (RingstackError, OSError) as error:  # A full disk must not stop the database.
                log.warning("cannot update the configuration of %s: %s", name, describe(error))
            await asyncio.wait([stop], timeout=POLL_S)
    finally:
        await program.stop(child)
    if not stop.done():
        log.error("%s exited with status %s", name, child.status)
        sys.exit(1)


def main() -> None:
    """Parse the arguments and serve."""
    parser = argparse.ArgumentParser(prog="ringstack.noded.database_cluster")
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("name", choices=PROGRAMS)
    arguments = parser.parse_args()
    daemon.run(lambda: serve(arguments.data, arguments.name))


if __name__ == "__main__":
    main()
