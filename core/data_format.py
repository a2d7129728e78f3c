"""The versions of the formats that this release supports. Pure.

A release that opens data of a newer format can serve wrong bytes, and its garbage collector can
delete blobs that it does not recognise as referenced. `config.json` therefore records the format
of the node's own files, and each `device.json` records the newest shared format that the device
may hold. `core.shared_format` has the rules that raise the shared format.
See docs/operations/upgrade.md.
"""

from __future__ import annotations

import msgspec

from core.errors import Refused

UNVERSIONED = 1
"""The format of data written by releases that recorded no version."""

DATA_FORMAT = 4
"""The format of a node's own files in the data directory. The node's first start raises it."""

FIRST_SHARED_FORMAT = 3
"""The shared format of a node that records or advertises none. Older nodes cannot connect."""

SHARED_FORMAT_MIN = 3
"""The oldest format of records, messages and database schemas that this release can write."""

SHARED_FORMAT_MAX = 6
"""The newest such format. Raise it with any change that an older node would misread."""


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
            f"to {supported}. Install the newer release again (see docs/operations/upgrade.md)",
        )
    return version
