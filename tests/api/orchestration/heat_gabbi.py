"""Runner for heat-tempest-plugin's gabbi tests, in the plugin's environment.

The variables PROJECT, URL, OS_TOKEN and PREFIX select the target.
"""

from __future__ import annotations

import importlib.util
import os
import types
import unittest
from pathlib import Path
from typing import Any

from gabbi import driver, fixture


class AuthenticationFixture(fixture.GabbiFixture):  # type: ignore[misc]
    """A no-op fixture, because the token is already in the environment."""

    def start_fixture(self) -> None:
        """Do nothing."""

    def stop_fixture(self) -> None:
        """Do nothing."""


def load_tests(loader: Any, tests: Any, pattern: Any) -> Any:
    """Load all gabbi tests of the plugin."""
    del tests, pattern
    spec = importlib.util.find_spec("heat_tempest_plugin")
    assert spec is not None
    assert spec.origin is not None
    directory = Path(spec.origin).parent / "tests" / "api" / "gabbits"
    fixtures = types.ModuleType("fixtures")
    fixtures.AuthenticationFixture = AuthenticationFixture  # type: ignore[attr-defined]
    url = os.environ["URL"]
    options = {"url": url, "host": "", "fixture_module": fixtures, "test_loader_name": "heat"}
    return driver.build_tests(str(directory), loader, **options)


if __name__ == "__main__":
    unittest.main()
