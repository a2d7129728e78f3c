"""The search path and the error of commands that need root."""

from __future__ import annotations

import os
from pathlib import Path

from core.errors import Refused

SYSTEM_TOOLS = ("/usr/local/sbin", "/usr/sbin", "/sbin")


def find_system_tools() -> None:
    """Add the sbin directories to the PATH of this process and its children.

    This is needed after `su`, which keeps the unprivileged user's PATH.
    """
    directories = os.environ.get("PATH", os.defpath).split(":")
    os.environ["PATH"] = ":".join(dict.fromkeys((*directories, *SYSTEM_TOOLS)))


class RootRequired(Refused):
    """Error raised when root owns the files and daemons of the cloud in `data`."""

    def __init__(self, reason: str, data: Path) -> None:
        super().__init__("OfRoot", f"{reason} {data}: run this command with `sudo`")
        self.data = data
