"""Scheduling for pytest-xdist that keeps files with expensive fixtures on one worker.

All other tests are distributed individually.

xdist's own group marks do not work with the pinned pytest, which ignores the change that they make.
Without grouping, two workers would each start a file's shared fixtures and split its tests over two
clouds.
"""

from __future__ import annotations

from xdist.scheduler import LoadScopeScheduling

GROUPED_BY_FILE = (
    "tests/api/",
    "tests/contract/",
    "tests/dashboard/test_flows.py",  # Each flow depends on the earlier ones.
    "tests/system/",
    "tests/security/",
    "tests/tidy/",
    "tests/unit/authd/",
)


class ByFile(LoadScopeScheduling):
    """A scheduler that assigns each file under `GROUPED_BY_FILE` to a single worker."""

    def _split_scope(self, nodeid: str) -> str:
        return nodeid.partition("::")[0] if nodeid.startswith(GROUPED_BY_FILE) else nodeid
