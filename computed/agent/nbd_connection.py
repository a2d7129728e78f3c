"""Replacement of a running guest's NBD connection through the QEMU monitor.

libvirt has no operation to reconnect a disk, but two cases need one. QEMU reads an export's size
only when it connects. libvirt before 9.2 also drops the reconnect delay of an NBD disk, so the
guest would get I/O errors while the block daemon restarts. The replacement has two steps:

1. Switch the disk to a new NBD connection, under a temporary QEMU node name.
2. Switch it to another new connection, under the original node name that libvirt expects.

No in-flight request is lost, because QEMU drains the disk at each switch.

An attempt can fail at any step, for example while the block daemon restarts. QEMU keeps the
connection that the disk is using, and the next attempt continues from there. See `blockdev-reopen`
in the QMP reference.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial
from typing import Any

from computed.agent.domain_xml import ALIAS_PREFIX, RECONNECT_S
from computed.contract import Disk
from core.errors import Unavailable

Monitor = Callable[[str], str]
# Suffix for the temporary node name, which must fit QEMU's limit of 31 characters.
TEMPORARY_NODE_SUFFIX = "-grown"


def _execute(monitor: Monitor, command: str, **arguments: Any) -> Any:
    response = json.loads(monitor(json.dumps({"execute": command, "arguments": arguments})))
    if "error" in response:
        raise Unavailable("Monitor", f"{command}: {response['error'].get('desc')}")
    return response["return"]


def notify_guest(monitor: Monitor, disk: Disk) -> None:
    """Make a running guest see a disk's current size, or raise Unavailable."""
    format_node = replace_connection(monitor, disk)
    _execute(monitor, "block_resize", **{"node-name": format_node, "size": disk.size_bytes})


def replace_connection(monitor: Monitor, disk: Disk) -> str:
    """Switch a disk to a new connection that waits up to `RECONNECT_S` for a lost server.

    Returns:
        The name of the disk's raw format block node.

    Raises:
        Unavailable: The guest has no such disk, or QEMU rejected a step.
    """
    execute = partial(_execute, monitor)

    def delete_unless_in_use(node: str) -> bool:
        """Delete the QEMU block node of an NBD connection, if the node exists.

        Return True if the deletion fails, which is taken to mean that the disk still uses the node.
        """
        if all(
            block_node["node-name"] != node for block_node in execute("query-named-block-nodes")
        ):
            return False
        try:
            execute("blockdev-del", **{"node-name": node})
        except Unavailable:
            return True
        return False

    def move(old: str, new: str) -> None:
        execute("blockdev-add", **blockdev_add_options(disk, new))
        execute("blockdev-reopen", options=[reopen_options(disk, format_node, new)])
        execute("blockdev-del", **{"node-name": old})

    format_node, storage_node = find_disk_nodes(execute("query-block"), disk.attachment_id)
    temporary_node = storage_node + TEMPORARY_NODE_SUFFIX
    if not delete_unless_in_use(temporary_node):
        move(storage_node, temporary_node)
    if delete_unless_in_use(storage_node):
        raise Unavailable("Monitor", f"{storage_node} is still in use")
    move(temporary_node, storage_node)
    return format_node


def find_disk_nodes(devices: list[dict[str, Any]], attachment_id: str) -> tuple[str, str]:
    """Return the names of a disk's two QEMU block nodes: raw format and NBD connection.

    `devices` is the result of the QMP command `query-block`.

    Raises:
        Unavailable: The guest has no such disk.
    """
    alias_part = f"/{ALIAS_PREFIX}{attachment_id}/"
    for device in devices:
        # `qdev` is an object path for a virtio disk, and the bare alias for IDE, SATA and SCSI.
        if alias_part in f"/{device.get('qdev', '')}/":
            format_node = str(device["inserted"]["node-name"])
            return format_node, format_node.removesuffix("format") + "storage"
    raise Unavailable("NoDisk", "the guest has no such disk")


def blockdev_add_options(disk: Disk, name: str) -> dict[str, Any]:
    """Return `blockdev-add` options for a disk's export, matching those of libvirt."""
    if disk.unix_socket:
        server = {"type": "unix", "path": disk.unix_socket}
    else:
        server = {"type": "inet", "host": disk.host, "port": str(disk.port)}
    return {
        "driver": "nbd",
        "server": server,
        "export": disk.export,
        "reconnect-delay": RECONNECT_S,
        "node-name": name,
        "cache": {"direct": True, "no-flush": False},
        "auto-read-only": True,
        "discard": "unmap",
    }


def reopen_options(disk: Disk, format_node: str, storage_node: str) -> dict[str, Any]:
    """Return QMP `blockdev-reopen` options that switch a disk to another NBD connection.

    `format_node` names the disk's raw format block node. `storage_node` names the block node of the
    new connection.
    """
    return {
        "node-name": format_node,
        "read-only": disk.read_only or disk.kind == "cdrom",
        "cache": {"direct": True, "no-flush": False},
        "discard": "unmap",
        "driver": "raw",
        "file": storage_node,
    }
