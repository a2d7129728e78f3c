"""The environment with Aodh's client and Tempest plugin."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support import tool_install

VENV = Path(__file__).parents[3] / ".venv" / "aodh"
PACKAGES = (
    *("tempest==47.0.0", "telemetry-tempest-plugin==2.11.0", "heat-tempest-plugin==3.0.0"),
    "aodhclient==3.12.0",
)


@pytest.fixture(scope="module")
def tools() -> Path:
    """The directory with the suite's and the client's executables."""
    return tool_install.environment(VENV, *PACKAGES)
