"""The versions of the formats that a node stores. Pure.

A release that opens data of a newer format can serve wrong bytes, and its garbage collector can
delete blobs that it does not recognise as referenced. A version is therefore recorded in
`config.json` and in each `device.json`, and nodes compare the shared format when they connect.
See docs/operations/upgrade.md.
"""

from __future__ import annotations

import msgspec

from core.errors import Refused

UNVERSIONED = 1
"""The format of data written by releases that recorded no version."""

DATA_FORMAT = 4
"""The format of a node's own files in the data directory. The node's first start raises it."""

DEVICE_FORMAT = 3
"""The format of the logs and indexes on a device. Opening the device raises it."""

SHARED_FORMAT = 3
"""The format of the records, messages and database schemas that nodes share."""


class _Marker(msgspec.Struct):
    data_format: int = UNVERSIONED


def check_data_format(document: bytes, source: str, supported: int = DATA_FORMAT) -> int:
    """Return the data format version that a JSON document records.

    All other keys are ignored, because a newer release may have changed them.

    Args:
        document: The contents of `config.json` or `device.json`.
        source: The path to name in the error message.
        supported: The newest version that this release can read.

    Raises:
        Refused: The version is newer than this release supports.
        msgspec.MsgspecError: The document is not a JSON object with an integer version.
    """
    version = msgspec.json.decode(document, type=_Marker).data_format
    if version > supported:
        raise Refused(
            "NewerDataFormat",
            f"{source} has data format {version}, but this release supports only formats up "
            f"to {supported}. Install the newer release again, or restore a complete backup "
            "from before the upgrade (see docs/operations/upgrade.md)",
        )
    return version


def describe_mismatch(peer: str, version: int) -> str:
    """Return the error message for a peer node that uses another data format."""
    return (
        f"{peer} uses data format {version}, but this node uses format {SHARED_FORMAT}. Install "
        "the same release on all nodes (see docs/operations/upgrade.md)"
    )
