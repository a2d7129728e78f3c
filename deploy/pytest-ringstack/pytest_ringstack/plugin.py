"""The fixtures. The first test that needs a cloud starts it, and pytest's main process owns it."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from pytest_ringstack import Cloud, Project

# The PID of pytest's main process, and the directory with the descriptions of the run's clouds.
RUN = pytest.StashKey[tuple[int, str]]()
# These variables could direct a client to a real cloud, or add a foreign token to a request.
CLIENT_PREFIXES = ("AWS_", "OS_", "ST_")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the plugin's options."""
    group = parser.getgroup("ringstack")
    group.addoption("--ringstack-command", default="ringstack", help="Path of the command.")
    group.addoption(
        "--ringstack-per-worker", action="store_true", help="Give each xdist worker its own cloud."
    )


def _run_of(config: pytest.Config) -> tuple[int, str]:
    if hasattr(config, "workerinput"):
        config.stash[RUN] = config.workerinput["ringstack"]
    elif RUN not in config.stash:
        directory = tempfile.mkdtemp(prefix="pytest-ringstack-")
        config.stash[RUN] = os.getpid(), directory
        config.add_cleanup(lambda: _stop_clouds(Path(directory)))
    return config.stash[RUN]


def _stop_clouds(directory: Path) -> None:
    for description in filter(None, map(Path.read_text, directory.iterdir())):
        with contextlib.suppress(ConnectionError):  # The cloud has already stopped.
            Cloud(json.loads(description)).request("POST", "/stop")
    shutil.rmtree(directory)


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """Pass the run to a worker of pytest-xdist."""
    node.workerinput["ringstack"] = _run_of(node.config)


def _start(command: str, parent: int) -> str:
    if shutil.which(command) is None:
        advice = "install Ringstack's wheel with uv or pipx, or pass --ringstack-command"
        pytest.fail(f"cannot find the command {command}: {advice}", pytrace=False)
    arguments = [command, "test", "start", "--detach", "--parent", str(parent)]
    result = subprocess.run(arguments, capture_output=True, text=True, check=False)  # noqa: S603
    if result.returncode:
        pytest.fail(f"the test cloud did not start:\n{result.stderr}", pytrace=False)
    return result.stdout


@pytest.fixture(scope="session")
def ringstack_cloud(pytestconfig: pytest.Config) -> Iterator[Cloud]:
    """Provide the cloud of this test run, with its administrator's clients."""
    import fcntl  # The plugin must also load on systems that cannot run a cloud.

    parent, directory = _run_of(pytestconfig)
    is_shared = (
        hasattr(pytestconfig, "workerinput") and not pytestconfig.option.ringstack_per_worker
    )
    with Path(directory, "shared" if is_shared else str(os.getpid())).open("a+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        if not (description := file.read()):
            file.write(description := _start(pytestconfig.option.ringstack_command, parent))
    with contextlib.closing(Cloud(json.loads(description), is_shared=is_shared)) as cloud:
        yield cloud


@pytest.fixture
def ringstack(ringstack_cloud: Cloud) -> Iterator[Project]:
    """Provide a new project with its clients, and delete it after the test."""
    project = ringstack_cloud.new_project(isolated=True)
    yield project
    project.delete()


@pytest.fixture
def ringstack_env(ringstack: Project, monkeypatch: pytest.MonkeyPatch) -> Project:
    """Provide the test's project, and export its credentials for code that creates clients."""
    for name in [name for name in os.environ if name.startswith(CLIENT_PREFIXES)]:
        monkeypatch.delenv(name)
    for name, value in ringstack.env.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr("boto3.DEFAULT_SESSION", None)  # It caches the credentials.
    return ringstack
