"""The main process of a test cloud, which `ringstack test start` executes.

Its command line names the data directory, as that of a supervisor does. The commands `status`,
`env`, `logs` and `down` therefore work on a test cloud.
"""

from __future__ import annotations

import argparse
import gc
import json
import os
import select
import shutil
import signal
import sys
from pathlib import Path
from typing import Any

from core.errors import RingstackError
from core.installation import Installation
from core.runtime.parent_death import start_time_of
from ringstack.cli.testing.command import print_credentials

CHECK_S = 0.2
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


def serve(installation: Installation, options: dict[str, Any]) -> None:
    """Run the cloud until it is stopped or its parent ends."""
    gc.disable()  # Collections take a quarter of the time of these imports, and free little.
    from ringstack.cli.testing.cloud import SIMULATED, TemporaryCloud
    from ringstack.testing.control import serve_connection

    cloud = TemporaryCloud(installation, options["settings"], options["control_port"])
    gc.freeze()
    gc.enable()
    try:
        description = cloud.start()
        print(
            "The test cloud is ready. Its hosts are simulated:",
            *SIMULATED,
            sep="\n  ",
            file=sys.stderr,
        )
        print_credentials(description, options["form"])
        if options["detach"]:  # The caller reads both streams to their end.
            with (installation.logs / "supervisor.log").open("ab") as log_file:
                os.dup2(log_file.fileno(), 2)
                os.dup2(log_file.fileno(), 1)
        while not cloud.is_stopping and start_time_of(options["parent"]) == options["parent_start"]:
            cloud.daemons.check()
            if select.select([cloud.listener], [], [], CHECK_S)[0]:
                serve_connection(cloud.listener, cloud.token, cloud.routes())
    finally:
        for number in STOP_SIGNALS:
            signal.signal(number, signal.SIG_IGN)
        cloud.daemons.kill()


def main() -> None:
    """Serve, and then delete the data directory."""
    parser = argparse.ArgumentParser(prog="ringstack test start")
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("options", type=json.loads)
    arguments = parser.parse_args()
    installation = Installation(arguments.data)
    if list(installation.data.iterdir()) != [installation.test_cloud_file]:
        sys.exit("Error: a test cloud creates its own directory: run `ringstack test start`")
    os.umask(0o077)
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: sys.exit())
    try:
        serve(installation, arguments.options)
    except RingstackError as error:
        sys.exit(f"Error: {error.message}")
    finally:
        shutil.rmtree(installation.data)


if __name__ == "__main__":
    main()
