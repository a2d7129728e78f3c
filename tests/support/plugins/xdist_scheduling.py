"""Scheduling for pytest-xdist that keeps each test file on one worker.

Without grouping, two workers would each start a file's shared fixtures, and split tests that depend
on each other over two clouds. xdist's own group marks do not work with the pinned pytest, which
ignores the change that they make.
"""

from __future__ import annotations

from xdist.scheduler import LoadScopeScheduling

# These tests are distributed individually, so that no worker is idle at the end of a run.
SPLIT_BY_TEST = (
    "tests/unit/ringstack/services/orchestration/engine/test_data_retention.py",
    "tests/unit/ringstack/services/orchestration/engine/test_restoration.py",
    "tests/unit/volume/",  # The last directory of `make test`.
)
# The files of each of these directories share a running cloud or the parsed source code.
WHOLE_DIRECTORIES = ("tests/api/", "tests/dashboard/", "tests/tidy/")


class ByFile(LoadScopeScheduling):  # type: ignore[misc]  # xdist has no type information.
    """A scheduler that assigns whole files to workers, except for those in `SPLIT_BY_TEST`."""

    def _split_scope(self, nodeid: str) -> str:
        if nodeid.startswith(WHOLE_DIRECTORIES):
            return nodeid.split("/")[1]
        return nodeid if nodeid.startswith(SPLIT_BY_TEST) else nodeid.partition("::")[0]
