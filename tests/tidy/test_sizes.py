"""Source modules stay short enough to read in one sitting."""

from __future__ import annotations

from tests.tidy.source import modules

MAX_LINES = 600
# These modules are waiting to be split. Entries may be removed but not added.
OVERSIZED = {
    "computed/api/server_actions.py",
    "objectd/device.py",
    "objectd/rpc/server.py",
    "objectd/wire.py",
    "proxy/encryption/store.py",
    "store/cluster_store.py",
}


def test_only_listed_modules_exceed_the_line_limit() -> None:
    oversized = {str(m.path) for m in modules() if len(m.text.splitlines()) > MAX_LINES}
    assert oversized == OVERSIZED
