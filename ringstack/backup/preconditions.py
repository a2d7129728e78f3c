"""The checks that a restore makes before it changes anything."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Sequence
from pathlib import Path

from core.errors import Conflict, NotFound
from core.installation import IDENTITY, SUPERVISOR_MODULES, Installation
from core.real import RealEnv
from ring.store import local_devices
from ringstack.apid.operate.nodes import node_statuses
from ringstack.fsck.offline import identity_in
from ringstack.noded.primary import membership_of


def check_stopped(installation: Installation) -> None:
    """Raise Conflict if a daemon or a guest of a data directory is running.

    The processes are found by their arguments, because the PID files may have been deleted.
    """
    data = bytes(installation.data)
    guest_paths = (data + b"/run/nbd/", data + b".agents/run/nbd/")
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            command = (process / "cmdline").read_bytes()
            arguments = command.split(b"\0")
            if data in arguments and any(name.encode() in arguments for name in SUPERVISOR_MODULES):
                raise Conflict(
                    "Running",
                    f"the cloud in {installation.data} is running as process {process.name}: "
                    "stop it first (`ringstack down`)",
                )
            is_qemu = os.path.basename(arguments[0]).startswith(b"qemu")  # noqa: PTH119
            if is_qemu and any(path in command for path in guest_paths):
                raise Conflict(
                    "Running",
                    f"a guest of this cloud is running as process {process.name}, and the "
                    "restored cloud could start it twice: shut it down first",
                )


def check_devices_belong(paths: Sequence[Path], installation_id: str) -> None:
    """Raise an error unless every device belongs to a cloud.

    Raises:
        Conflict: A device belongs to another cloud.
        Refused: A newer release has opened a device.
        Corrupt: A device's identity file is damaged.
    """
    for path in paths:
        if (owner := identity_in(path).installation) != installation_id:
            raise Conflict(
                "OtherCloud",
                f"the archive belongs to cloud {installation_id}, but the device {path} belongs "
                f"to cloud {owner}: use an archive of that cloud, or mount the right disks",
            )


def partition_devices(installation: Installation) -> tuple[list[Path], list[Path]]:
    """Return the directories of the node's devices that are present, and of the missing ones."""
    paths = [installation.device_path(device.path) for device in local_devices(installation)]
    present = [path for path in paths if (path / IDENTITY).exists()]
    return present, [path for path in paths if path not in present]


def missing_devices_error(missing: Sequence[Path]) -> NotFound:
    """Return the error for a restore without all of the node's devices."""
    return NotFound(
        "NoDevice",
        f"there is no device in {', '.join(map(str, missing))}: mount the disks there. If they are "
        "lost, pass --allow-missing-devices. If the cloud has lost all devices, use `ringstack "
        "backup restore-cloud`",
    )


def check_nodes_stopped(installation: Installation, *, all_nodes: bool) -> None:
    """Raise Conflict if this node, or with `all_nodes` any node, responds at its cluster address.

    A running node holds positions in the database's revocation list and change logs. After a
    restore, it would ignore new revocations and changes until the numbers reach those positions.
    """
    config = installation.config()
    if config.cluster_listen is None:
        return
    statuses = asyncio.run(node_statuses(RealEnv(), installation, membership_of(installation)))
    running = [
        status["name"]
        for status in statuses
        if status["up"] and (all_nodes or status["name"] == config.node)
    ]
    if running:
        raise Conflict(
            "NodesRunning",
            f"these nodes are running: {', '.join(running)}. Stop them with `ringstack down`, and "
            "start them again after the restore",
        )
