"""The agent as a zip application, which guests download at each boot."""

from __future__ import annotations

import functools
import io
import zipfile
from pathlib import Path

MAIN = "import sys\nfrom agent.loop import main\nmain(sys.argv[1])\n"


@functools.cache
def agent_bundle() -> bytes:
    """Return a zip application that contains `managed_guests.agent` as the package `agent`."""
    root, output = Path(__file__).parent, io.BytesIO()
    with zipfile.ZipFile(output, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("__main__.py", MAIN)
        for path in sorted((root / "agent").rglob("*.py")):
            archive.writestr(str(path.relative_to(root)), path.read_bytes())
    return output.getvalue()
