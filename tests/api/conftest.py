"""A running cloud and trees of real files, shared by the tests in this directory."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.running_cloud import RunningCloud, create_file_tree


@pytest.fixture(scope="session")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A cloud that runs for the whole session."""
    running = RunningCloud(tmp_path_factory.mktemp("cloud") / "data")
    running.up()
    yield running
    running.end()


@pytest.fixture(scope="session")
def tree(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A tree of 1,100 real files (50 MB).

    That fills two listing pages, and takes long enough to kill daemons during a transfer.
    """
    root = tmp_path_factory.mktemp("tree")
    create_file_tree(root, files_min=1100, bytes_min=50_000_000)
    return root


@pytest.fixture(scope="session")
def small_tree(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A tree of 1,000 real files (30 MB)."""
    root = tmp_path_factory.mktemp("small-tree")
    create_file_tree(root, files_min=1000, bytes_min=30_000_000)
    return root
