"""Runner for the shell blocks of a page in docs/, in order and in one session."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

from tests.support import preloaded
from tests.support.running_cloud import BIN, RunningCloud

DOCS = Path(__file__).parents[2] / "docs"
BLOCK = re.compile(r"^```sh\n(.*?)^```$", re.DOTALL | re.MULTILINE)


def run_page(
    name: str,
    cloud: RunningCloud,
    directory: Path,
    *,
    more_blocks_than: int,
    tools: Path | None = None,
    timeout_s: int = 600,
) -> None:
    """Assert that every command on a page succeeds, with `ringstack` using this cloud.

    The commands in the directory `tools` take precedence over the usual clients.
    """
    blocks = BLOCK.findall((DOCS / name).read_text())
    assert len(blocks) > more_blocks_than
    wrapper = directory / "bin" / "ringstack"
    wrapper.parent.mkdir()
    wrapper.write_text(f'#!/bin/sh\nexec {BIN}/ringstack "$@" --data {cloud.data}\n')
    wrapper.chmod(0o755)
    path = wrapper.parent, tools, preloaded.commands(), BIN, os.environ["PATH"]
    result = subprocess.run(
        ["bash", "-euxo", "pipefail", "-c", "\n".join(blocks)],
        capture_output=True,
        text=True,
        check=False,
        cwd=directory,
        env={
            "HOME": str(directory),
            "PATH": ":".join(str(entry) for entry in path if entry),
        },
        timeout=timeout_s,
    )
    assert result.returncode == 0, result.stderr[-3000:]
