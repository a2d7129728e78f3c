"""The `formats.json` file, which holds a node's `core.shared_format.FormatState`.

Only one process writes the file at a time: `ringstack up` before the node starts, and the node
daemon afterwards.
"""

from __future__ import annotations

import msgspec

from core.data_format import SHARED_FORMAT_MAX, SHARED_FORMAT_MIN
from core.decoding import DECODE_ERRORS
from core.errors import Corrupt
from core.installation import Installation
from core.real import write_durably
from core.shared_format import FormatState, Release

FORMATS = "formats.json"


def is_active(installation: Installation, version: int) -> bool:
    """Return True if this node may store and send data of a shared format.

    Every call reads a file. A result of True never changes, so a frequent caller can cache it.
    """
    return read_formats(installation).active >= version


def read_formats(installation: Installation) -> FormatState:
    """Return the node's state, or raise Corrupt if its file is damaged."""
    path = installation.data / FORMATS
    try:
        return msgspec.json.decode(path.read_bytes(), type=FormatState)
    except FileNotFoundError:
        return FormatState()
    except DECODE_ERRORS as error:
        raise Corrupt("BadFile", f"{path}: {error}: restore the file from a backup") from None


def write_formats(installation: Installation, state: FormatState) -> None:
    """Replace the node's state durably. Raises OSError."""
    document = msgspec.json.format(msgspec.json.encode(state), indent=2) + b"\n"
    write_durably(installation.data / FORMATS, document)


def installed_release() -> Release:
    """Return the release of this process, which may be newer than that of the running daemons."""
    from importlib import metadata  # Imported here, because daemons do not need it.

    try:
        version = metadata.version("ringstack")
    except metadata.PackageNotFoundError:  # The source tree is not installed.
        version = "source"
    return Release(version, SHARED_FORMAT_MIN, SHARED_FORMAT_MAX)
