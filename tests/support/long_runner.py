"""Runner for long targets: `python -m tests.support.long_runner [NAME...]`.

It runs the named targets, or all of them, continues after a failure and prints each target's time.
"""

from __future__ import annotations

import subprocess
import sys
import time

from tests.support.long_targets import TARGETS

TARGET_MINUTES_MAX = 25


def run_pytest(name: str) -> bool:
    """Run a target's tests, and return True if all of them passed."""
    target = TARGETS[name]
    command = [sys.executable, "-m", "pytest", "-q", "-m", "long", f"--long-target={name}"]
    command += ["--durations=5", "-o", f"faulthandler_timeout={TARGET_MINUTES_MAX * 60}"]
    # Keep the logs of a failed test while later targets run.
    command += ["-o", f"tmp_path_retention_count={len(TARGETS)}"]
    if target.workers > 1:
        command += ["-n", str(target.workers), "--no-loadscope-reorder"]
    return subprocess.run([*command, *target.files()], check=False).returncode == 0


def main(names: list[str]) -> int:
    """Run targets in turn, and return the exit code."""
    if unknown := [name for name in names if name not in TARGETS]:
        print(f"There is no target long-{unknown[0]}. `make help` lists them.", file=sys.stderr)
        return 2
    lines, all_passed = [], True
    for name in names or TARGETS:
        print(f"== long-{name}: {TARGETS[name].summary}", flush=True)
        started_s = time.monotonic()
        passed = run_pytest(name)
        minutes = (time.monotonic() - started_s) / 60
        note = f"  (over {TARGET_MINUTES_MAX} minutes)" if minutes > TARGET_MINUTES_MAX else ""
        lines.append(f"long-{name:<18} {'passed' if passed else 'FAILED'} {minutes:5.1f} min{note}")
        print(lines[-1], flush=True)
        all_passed &= passed
    if len(lines) > 1:
        print("\n== Summary", *lines, sep="\n")
    return 0 if all_passed else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
