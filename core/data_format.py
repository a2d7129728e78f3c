"""The version that covers every stored format of a cloud. Pure.

A release that opens data of a newer format can serve wrong bytes, and its garbage collector can
delete blobs that it does not recognise as referenced. The version is therefore recorded in
`config.json` and in each `device.json`, and nodes compare it when they connect.
See docs/operations/upgrade.md.
"""

from __future__ import annotations

import msgspec

from core.errors import Refused

UNVERSIONED = 1
"""The format of data written by releases that recorded no version."""

DATA_FORMAT = 3
"""The format that this release writes. Raise it whenever any stored format changes."""


class _Marker(msgspec.Struct):
    data_format: int = UNVERSIONED


def check_data_format(document: bytes, source: str) -> int:
    """Return the data format version that a JSON document records.

    All other keys are ignored, because a newer release may have changed them.

    Args:
        document: The contents of `config.json` or `device.json`.
        source: The path to name in the error message.

    Raises:
        Refused: The version is newer than this release supports.
        msgspec.MsgspecError: The document is not a JSON object with an integer version.
    """
    version = msgspec.json.decode(document, type=_Marker).data_format
    if version > DATA_FORMAT:
        raise Refused(
            "NewerDataFormat",
            f"{source} has data format {version}, but this release supports only formats up "
            f"to {DATA_FORMAT}. Install the newer release again, or restore a complete backup "
            "from before the upgrade (see docs/operations/upgrade.md)",
        )
    return version


def describe_mismatch(peer: str, version: int) -> str:
    """Return the error message for a peer node that uses another data format."""
    return (
        f"{peer} uses data format {version}, but this node uses format {DATA_FORMAT}. Install "
        "the same release on all nodes (see docs/operations/upgrade.md)"
    )
