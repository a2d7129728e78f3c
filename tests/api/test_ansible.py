"""Tests of Ansible's openstack.cloud modules with a real guest."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator

import pytest

from ringstack.image_builder import image as guest_image
from ringstack.machine import compute_prerequisites
from tests.api.client_programs import ANSIBLE_OPENSTACK_PACKAGES, ANSIBLE_OPENSTACK_VENV, ROOT
from tests.support import tool_install
from tests.support.labs.two_node_lab import until
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]


@pytest.fixture
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A cloud that runs guests."""
    with tool_install.install_lock():
        compute_prerequisites.install()
        guest_image.install_tools()
    running = RunningCloud(tmp_path_factory.mktemp("ansible") / "data")
    running.up(guests=True)
    yield running
    running.end()


def test_playbook_creates_and_removes_environment(cloud: RunningCloud) -> None:
    """The playbook from docs/guides/clients.md runs unmodified and leaves no resources."""
    commands = tool_install.environment(ANSIBLE_OPENSTACK_VENV, *ANSIBLE_OPENSTACK_PACKAGES)
    directory = cloud.data.parent
    shutil.copy(ROOT / "docs" / "examples" / "environment.yml", directory)
    (directory / "clouds.yaml").write_text(cloud.command("env", "--format", "clouds.yaml"))

    def openstack_json(*words: str) -> list[object]:
        items: list[object] = json.loads(cloud.run("openstack", *words, "-f", "json").stdout)
        return items

    until(lambda: openstack_json("hypervisor", "list"), "the host")
    before = [
        openstack_json(kind, "list")
        for kind in ("server", "volume", "network", "router", "project")
    ]
    playbook = (commands / "ansible-playbook", "-i", "localhost,", "-c", "local", "environment.yml")
    result = cloud.run(*playbook, check=False)
    assert result.returncode == 0, result.stdout[-6000:] + result.stderr[-2000:]
    after = [
        openstack_json(kind, "list")
        for kind in ("server", "volume", "network", "router", "project")
    ]
    assert after == before
