"""Static checks of the GitHub Actions workflows."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.suites.table import SUITES
from tests.support import tool_install
from tests.tidy.source import ROOT

WORKFLOWS = ROOT / ".github" / "workflows"


def test_scheduled_matrix_lists_every_suite(tmp_path: Path) -> None:
    workflow, output = yaml.safe_load((WORKFLOWS / "suites.yml").read_text()), tmp_path / "output"
    script = workflow["jobs"]["list"]["steps"][-1]["run"]
    subprocess.run(["env", f"GITHUB_OUTPUT={output}", "bash", "-ec", script], cwd=ROOT, check=True)
    assert json.loads(output.read_text().removeprefix("suites=")) == list(SUITES)


@pytest.mark.long
def test_actionlint_and_shellcheck_find_no_problem() -> None:
    shellcheck = tool_install.program("shellcheck", "shellcheck")
    actionlint = tool_install.program("actionlint", "actionlint")
    tool_install.run(actionlint, "-shellcheck", shellcheck, *WORKFLOWS.iterdir())
    tool_install.run(shellcheck, *WORKFLOWS.parent.glob("*.sh"))
