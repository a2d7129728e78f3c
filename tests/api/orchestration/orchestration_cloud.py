"""A running cloud, Heat's clients and a template for orchestration tests."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import tool_install
from tests.support.running_cloud import RunningCloud

VENV = Path(__file__).parents[3] / ".venv" / "heat"
PACKAGES = ("heat-tempest-plugin==3.0.0", "gabbi==4.2.3", "python-heatclient==5.3.0")
TEMPLATE = """heat_template_version: 2018-08-31
parameters: {size: {type: number, default: 1}}
resources:
  network: {type: OS::Neutron::Net}
  disk: {type: OS::Cinder::Volume, properties: {size: {yaql: {expression: $.data, \
data: {get_param: size}}}}}
outputs:
  disk: {value: {get_resource: disk}}
"""


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    running = RunningCloud(tmp_path_factory.mktemp("stacks") / "data")
    running.up("--without", "compute")
    yield running
    running.end()


@pytest.fixture(scope="module")
def tools() -> Path:
    """The executable directory of the environment with Heat's client and tests."""
    return tool_install.environment(VENV, *PACKAGES, "python-openstackclient")
