"""gophercloud's acceptance tests, against the wheel's test profile without root."""

from __future__ import annotations

import json
import os
import re
import subprocess

import pytest

from tests.support import figures, tool_install
from tests.support.doc_page import DOCS
from tests.support.packages import unprivileged, uv
from tests.support.running_cloud import BIN
from tests.support.tool_install import run

MODULE = "github.com/gophercloud/gophercloud/v2@v2.16.0"
FIGURES = (
    "gophercloud identity",
    "gophercloud image",
    "gophercloud blockstorage",
    "gophercloud compute",
    "gophercloud networking",
    "gophercloud objectstorage",
)
OUTCOMES = {"pass": "ok", "fail": "FAILED", "skip": "SKIPPED"}


@pytest.mark.long
def test_results_equal_the_published_ones(public, wheel, tmp_path) -> None:
    go, venv = tool_install.program("go", "go-nocgo"), public / "gophercloud"
    source = json.loads(run(go, "mod", "download", "-json", MODULE))["Dir"]
    run(uv(), "venv", "--python=/usr/bin/python3", venv)
    run(uv(), "pip", "install", "--python", venv, wheel)
    command = (
        *unprivileged(public / "home"),
        "RINGSTACK_IDENTITY_PASSWORD_REGEX=.",
        venv / "bin/ringstack",
    )
    options = ("--detach", f"--parent={os.getpid()}", "--region=RegionOne")
    cloud = json.loads(run(*command, "test", "start", *options))
    variables = os.environ | cloud["env"] | {"PATH": f"{BIN}:{os.environ['PATH']}"}
    log = tmp_path / "events.json"
    with log.open("w") as file:
        subprocess.run(
            [DOCS / "examples/gophercloud.sh", "-json", "-skip=TestImageStage"],
            cwd=source,
            env=variables,
            stdout=file,
            check=False,
        )
    run(*command, "down", "--data", cloud["data"])

    results: dict[str, dict[str, str]] = {}
    for event in map(json.loads, log.read_text().splitlines()):
        if event["Action"] in OUTCOMES and "/" not in event.get("Test", "/"):
            service, _, package = event["Package"].partition("/openstack/")[2].partition("/")
            results.setdefault(service, {})[f"{package}.{event['Test']}"] = OUTCOMES[
                event["Action"]
            ]
    failed = {
        name.split(".")[1]
        for tests in results.values()
        for name in tests
        if tests[name] == "FAILED"
    }
    page = (DOCS / "reference/conformance-gophercloud.md").read_text()
    assert (len(results), failed) == (6, set(re.findall(r"\| `(Test\w+)`", page))), log
    assert sum(list(tests.values()).count("ok") for tests in results.values()) >= 240
    for label in FIGURES:
        figures.check(label, results[label.split()[1]], str(log))
