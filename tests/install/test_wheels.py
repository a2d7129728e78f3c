"""The wheels on other builds of Python, and the guides and the action that use them."""

from __future__ import annotations

import json
import os
import re
import sys
from pathlib import Path

import pytest

from tests.support import tool_install
from tests.support.doc_page import BLOCK, DOCS
from tests.support.labs.network_lab import until
from tests.support.packages import SOURCE, s3_client, unprivileged, uv
from tests.support.running_cloud import BIN
from tests.support.tool_install import run

pytestmark = pytest.mark.long
PARALLEL_TESTS = """
import importlib.util, pathlib, pytest, pytest_ringstack

@pytest.mark.parametrize("number", range(6))
def test_project_is_new(ringstack, ringstack_cloud, worker_id, number):
    assert importlib.util.find_spec("core") is None
    assert ringstack.s3.list_buckets()["Buckets"] == []
    ringstack.s3.create_bucket(Bucket="same")
    ringstack.add_fault("error", code="AccessDenied", count=None)
    pathlib.Path(worker_id).write_text(ringstack_cloud.description["data"])
    with pytest.raises(pytest_ringstack.ControlError, match="per-worker"):
        ringstack_cloud.reset()
"""


@pytest.mark.parametrize("machine", ["x86_64", "aarch64"])
@pytest.mark.parametrize("version", ["3.11", "3.12", "3.13", "3.14"])
def test_every_dependency_has_a_wheel(machine, version) -> None:
    target = (f"--python-platform={machine}-manylinux_2_34", f"--python-version={version}")
    pins = run(uv(), "pip", "compile", "--only-binary=:all:", *target, SOURCE / "pyproject.toml")
    assert ("zfec==" in pins) == (machine == "x86_64" and version != "3.14")


@pytest.mark.parametrize("version", ["3.12", "3.14"])
def test_unprivileged_user_stores_objects_with_conda_python(public, wheel, version) -> None:
    prefix = tool_install.conda(public / f"python{version}", f"python={version}")
    run(
        uv(),
        "pip",
        "install",
        "--only-binary=:all:",
        "--compile-bytecode",
        "--python",
        prefix,
        wheel,
    )
    (own := public / f"project{version}").mkdir()
    (own / "core.py").write_text("raise SystemExit('imported')")
    command = (
        *unprivileged(public / f"home{version}"),
        f"PYTHONPATH={own}",
        prefix / "bin/ringstack",
    )
    try:
        run(*command, "up", "--detach", "--object-port=0", "--api-port=0")
        s3 = s3_client(json.loads(run(*command, "env", "--format=json")))
        s3.create_bucket(Bucket="box")
        for body in map(os.urandom, (10, 300_000, 20 << 20)):
            s3.put_object(Bucket="box", Key="a", Body=body)
            assert s3.get_object(Bucket="box", Key="a")["Body"].read() == body
    finally:
        run(*command, "down")
    run(*command, "sim", "--seeds=2")
    data = json.loads(run(*command, "test", "start", "--detach", f"--parent={os.getpid()}"))["data"]
    run(*command, "test", "reset", "--data", data)
    run(*command, "down", "--data", data)


@pytest.fixture
def shell(public, wheel, tmp_path):
    """A runner of scripts, whose `pytest` has the plugin's wheel but cannot import Ringstack."""
    tools = public / "plugin"
    if not tools.exists():
        run(uv(), "venv", "--python", sys.executable, tools)
        run(uv(), "pip", "install", "--python", tools, "pytest-xdist", *public.glob("pytest_*.whl"))
    variables = (f"HOME={tmp_path}", f"PATH={tools}/bin:{BIN}:{os.environ['PATH']}")
    return lambda script: run(
        "env", "-iC", tmp_path, *variables, "bash", "-euo", "pipefail", "-c", script
    )


def test_commands_of_the_guide_succeed(shell) -> None:
    output = shell("".join(BLOCK.findall((DOCS / "guides/testing.md").read_text())))
    assert len(re.findall(r"200  committed .* PutObject fixtures/note", output)) == 2


def test_tutorial_finds_and_fixes_the_bug(shell) -> None:
    page = (DOCS / "guides/lost-responses.md").read_text()
    before, after = shell("".join(BLOCK.findall(page))).split("The test has found the bug.")
    assert page.split("```text")[1].split("```")[0] in before
    assert "1 passed" in after


def test_xdist_workers_share_one_cloud(shell, tmp_path) -> None:
    (tmp_path / "test_parallel.py").write_text(PARALLEL_TESTS)
    assert "6 passed" in shell("pytest -n 2")
    [data] = {(tmp_path / worker).read_text() for worker in ("gw0", "gw1")}
    until(lambda: not Path(data).exists(), 120)


def test_xdist_workers_reset_their_own_clouds(shell, tmp_path) -> None:
    (tmp_path / "test_reset.py").write_text("def test_it(ringstack_cloud): ringstack_cloud.reset()")
    assert "2 passed" in shell("pytest -n 2 --dist each --ringstack-per-worker")


def test_action_exports_working_credentials(tmp_path) -> None:
    run("git", "-C", SOURCE, "checkout-index", "--all", f"--prefix={tmp_path}/action/")
    action = tmp_path / "action/deploy/github-action"
    files = (
        f"GITHUB_ENV={tmp_path}/env",
        f"GITHUB_PATH={tmp_path}/path",
        f"RUNNER_TEMP={tmp_path}",
    )
    inputs = (f"GITHUB_ACTION_PATH={action}", f"INPUT_PYTHON={sys.executable}", "INPUT_REGION=eu-1")
    output = run("env", *files, *inputs, action / "start.sh")
    variables = dict(line.split("=", 1) for line in (tmp_path / "env").read_text().splitlines())
    try:
        assert f"::add-mask::{variables['AWS_SECRET_ACCESS_KEY']}" in output
        assert (variables["AWS_REGION"], s3_client(variables).list_buckets()["Buckets"]) == (
            "eu-1",
            [],
        )
    finally:
        run(
            Path((tmp_path / "path").read_text().strip(), "ringstack"),
            "down",
            "--data",
            variables["RINGSTACK_DATA"],
        )
