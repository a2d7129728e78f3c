"""The tests of storage, identity and request validation on the newest supported Python."""

from __future__ import annotations

import subprocess

import pytest

from tests.support import tool_install
from tests.support.packages import SOURCE, uv

PACKAGES = ("core", "ring", "objectd", "store", "volume", "proxy", "authd")


@pytest.mark.long
def test_storage_and_identity_pass(tmp_path) -> None:
    python = tool_install.conda(tmp_path / "python", "python=3.14") / "bin/python"
    requirements = ("-r", SOURCE / "requirements/dev.txt", "-e", SOURCE)
    tool_install.run(uv(), "pip", "install", "--no-deps", "--python", python, *requirements)
    paths = [SOURCE / "tests/unit" / name for name in PACKAGES]
    paths += SOURCE.glob("tests/property/test_*_requests.py")
    command = [python, "-m", "pytest", "-q", f"--basetemp={tmp_path.parent}/314", *paths]
    subprocess.run(command, cwd=SOURCE, check=True)
