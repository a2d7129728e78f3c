"""A cloud of the test profile, with the clients of the pytest plugin."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

from pytest_ringstack import Cloud

from tests.support.running_cloud import BIN

TIMEOUT_S = 300


def ringstack(*arguments: str | int | Path, **variables: str) -> subprocess.CompletedProcess[str]:
    """Run the command with additional environment variables, and capture its output."""
    command = [str(word) for word in (BIN / "ringstack", *arguments)]
    return subprocess.run(
        command,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )


@contextlib.contextmanager
def temporary_cloud(*options: str, **variables: str) -> Iterator[Cloud]:
    """Run `ringstack test start`, and check afterwards that SIGTERM has removed the data."""
    command = [str(BIN / "ringstack"), "test", "start", *options]
    with subprocess.Popen(command, env=os.environ | variables, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            with contextlib.closing(Cloud(json.loads(process.stdout.readline()))) as cloud:
                yield cloud
        finally:
            process.terminate()
    assert process.returncode == 0
    assert not Path(cloud.description["data"]).exists()
