"""In-memory compute hosts and resources for a running cloud."""

from __future__ import annotations

import contextlib
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

from tests.support.running_cloud import RunningCloud


@contextlib.contextmanager
def memory_hosts(cloud: RunningCloud, count: int) -> Iterator[None]:
    """Run `count` fake compute hosts that keep their guests only in memory."""
    command = [sys.executable, "-m", "computed.fakehost", "--data", str(cloud.data)]
    running = subprocess.Popen([*command, "--count", str(count)], stdout=subprocess.DEVNULL)
    try:
        pause = threading.Event()
        for _ in range(100):
            listing = cloud.run("openstack", "hypervisor", "list", "-f", "value").stdout
            if len(listing.splitlines()) == count:
                break
            pause.wait(0.2)
        yield
    finally:
        running.terminate()
        running.wait(20)


def create_resource(cloud: RunningCloud, *arguments: str | Path) -> str:
    """Run an `openstack` create command and return the new resource's ID."""
    return cloud.run("openstack", *arguments, "-f", "value", "-c", "id").stdout.strip()
