"""Run the suites of long tests, from the root of the repository."""

from __future__ import annotations

import argparse
import signal
import sys
from pathlib import Path

from tests.suites import records, runner
from tests.suites.table import SUITES


def main() -> int:
    """Run the command behind `make long`, `make stale` or `make results`."""
    parser = argparse.ArgumentParser(prog="python -m tests.suites", description=__doc__)
    parser.add_argument("action", choices=["run", "stale", "page"])
    parser.add_argument("names", nargs="*", default=list(SUITES), metavar="SUITE")
    parser.add_argument("--mode", choices=["resume", "failed", "again"], default="resume")
    parser.add_argument("--jobs", type=int, default=2, help="number of files that run at a time")
    options, root = parser.parse_args(), Path.cwd()
    if unknown := [name for name in options.names if name not in SUITES]:
        parser.error(f"There is no suite `{unknown[0]}`. The suites are: {', '.join(SUITES)}.")
    if options.jobs < 1:
        parser.error("The number of jobs must be at least 1.")
    if options.action == "page":
        runner.write_page(root)
        return 0
    if options.action == "stale":
        reasons = {name: records.stale_reason(root, name) for name in options.names}
        lines = [f"{name:<18} {reason}" for name, reason in reasons.items() if reason]
        print("\n".join(lines) or "Every suite has passed on the current code.")
        return 0
    # A background job starts with SIGINT ignored, which pytest would otherwise inherit.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    try:
        return 0 if runner.run_suites(root, options.names, options.mode, options.jobs) else 1
    except KeyboardInterrupt:
        print("Interrupted. To resume, repeat the command (without AGAIN=1).")
        return 130


if __name__ == "__main__":
    sys.exit(main())
