"""Tests that run the commands of documentation pages in a dedicated cloud."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import nbd_tools, tool_install
from tests.support.doc_page import run_page
from tests.support.running_cloud import RunningCloud

pytestmark = pytest.mark.slow
QUEUE_VENV = Path(__file__).parents[2] / ".venv" / "queue-guide"
QUEUE_CLIENTS = (
    *("python-openstackclient==10.5.0", "python-zaqarclient==4.7.0", "aodhclient==3.12.0"),
    *("celery[sqs]==5.7.0", "boto3==1.44.5"),
)


@pytest.fixture(scope="module")
def fresh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A dedicated cloud, because the pages create providers, domains and keys."""
    running = RunningCloud(tmp_path_factory.mktemp("pages") / "data")
    running.up()
    yield running
    running.end()


@pytest.mark.parametrize(
    ("page", "blocks"),
    [
        pytest.param("guides/identity.md", 8, marks=pytest.mark.long),
        pytest.param("guides/block-storage.md", 8, marks=pytest.mark.long),
        pytest.param("guides/images.md", 6, marks=pytest.mark.long),
        pytest.param("guides/iam.md", 2, marks=pytest.mark.long),
        pytest.param("guides/versions.md", 3, marks=pytest.mark.long),
        pytest.param("guides/networks.md", 6, marks=pytest.mark.long),
    ],
)
def test_documented_commands_succeed(
    page: str, blocks: int, fresh: RunningCloud, tmp_path: Path
) -> None:
    nbd_tools.install("qemu-img")
    run_page(page, fresh, tmp_path, more_blocks_than=blocks)


@pytest.mark.long
def test_queue_guide_commands_succeed(fresh: RunningCloud, tmp_path: Path) -> None:
    tools = tool_install.environment(QUEUE_VENV, *QUEUE_CLIENTS)
    run_page("guides/queues.md", fresh, tmp_path, more_blocks_than=10, tools=tools)
