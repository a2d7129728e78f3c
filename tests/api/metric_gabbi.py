"""Runner for the Metric API's gabbi tests, in the environment that has them.

DIRECTORY is the test directory under site-packages, and URL is the target.
"""

from __future__ import annotations

import math
import os
import sysconfig
import types
import unittest
from pathlib import Path
from typing import Any

import yaml
from gabbi import driver, fixture


class ConfigFixture(fixture.GabbiFixture):  # type: ignore[misc]
    """A no-op fixture, because the service is already running."""

    def start_fixture(self) -> None:
        """Do nothing."""

    def stop_fixture(self) -> None:
        """Do nothing."""


class AssertNAN(yaml.YAMLObject):
    """The YAML tag that Gnocchi's tests use to expect NaN."""

    def __eq__(self, other: object) -> bool:
        """Return True if `other` is NaN."""
        return isinstance(other, float) and math.isnan(other)

    __hash__ = None  # type: ignore[assignment]


def load_tests(loader: Any, tests: Any, pattern: Any) -> Any:
    """Load all gabbi tests in DIRECTORY."""
    del tests, pattern
    directory = Path(sysconfig.get_path("purelib")) / os.environ["DIRECTORY"]
    yaml.add_constructor("!AssertNAN", lambda *_: AssertNAN())
    fixtures = types.ModuleType("fixtures")
    fixtures.ConfigFixture = ConfigFixture  # type: ignore[attr-defined]
    options = {"url": os.environ["URL"], "host": "", "fixture_module": fixtures}
    return driver.build_tests(
        str(directory), loader, test_loader_name="metric", safe_yaml=False, **options
    )


if __name__ == "__main__":
    unittest.main(verbosity=2)
