"""Fixtures for console tests: clouds, logged-in clients and a browser."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.dashboard import browser
from tests.dashboard.console_client import ConsoleClient
from tests.support.running_cloud import RunningCloud
from tests.support.services.console_harness import ConsoleHarness


@pytest.fixture(scope="session")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A cloud without guests."""
    running = RunningCloud(tmp_path_factory.mktemp("console") / "data")
    running.up()
    yield running
    running.end()


@pytest.fixture
def admin(cloud: RunningCloud) -> ConsoleClient:
    """The cloud's administrator, logged in."""
    client = ConsoleClient(cloud)
    assert client.log_in("admin", cloud.env["OS_PASSWORD"]).path == "/console/overview"
    return client


@pytest.fixture
def private_harness(tmp_path: Path) -> Iterator[ConsoleHarness]:
    """An in-process control plane that a single test may modify freely."""
    harness = ConsoleHarness(tmp_path, objects=True)
    yield harness
    harness.close()


@pytest.fixture(scope="module")
def guests(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A cloud with the image, flavors and networks that `ringstack up` creates."""
    running = RunningCloud(tmp_path_factory.mktemp("guests") / "data")
    running.up(guests=True)
    yield running
    running.end()


@pytest.fixture(scope="module")
def chromium() -> Iterator[Any]:
    """A headless browser."""
    with browser.launch() as instance:
        yield instance


@pytest.fixture
def page(chromium: Any, cloud: RunningCloud) -> Iterator[Any]:
    """A page logged in as the administrator.

    Any problem that `browser.watch_problems` records fails the test.
    """
    with chromium.new_context(accept_downloads=True) as context:
        problems = browser.watch_problems(context, cloud)
        yield browser.log_in(context, cloud)
    assert problems == []
