"""Root's agents are protected from files that the cloud's unprivileged user controls."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from computed.agent.api_client import check_server_ids
from computed.contract import DesiredHostState, DesiredServer
from core.errors import Corrupt, Refused, Unavailable
from core.installation import Installation
from ringstack.cli import options
from ringstack.cli.main import main
from ringstack.machine import packaged
from ringstack.machine.volume_attachment import LocalAttachment, mount_point
from ringstack.supervisor.agent_directory import AgentDirectory
from ringstack.supervisor.main import specs_of
from tests.unit.ringstack.cli.installations import install_cloud

USER_ID = 65_534
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="the agent supervisor runs as root")


@pytest.fixture
def cloud() -> Iterator[Installation]:
    with tempfile.TemporaryDirectory() as directory:
        Path(directory).chmod(0o755)
        installation = install_cloud(Path(directory) / "cloud", "1")
        for path in (installation.data, *installation.data.rglob("*")):
            os.chown(path, USER_ID, USER_ID)
        yield installation


def create_directory(cloud: Installation) -> AgentDirectory:
    directory = AgentDirectory(Path(f"{cloud.data}.agents"))
    directory.create()
    return directory


@needs_root
def test_agents_get_copies_and_restart_only_after_a_change(cloud: Installation) -> None:
    directory = create_directory(cloud)
    assert directory.copy_settings()
    assert directory.agents.secrets() == cloud.secrets()
    assert not directory.copy_settings()
    (cloud.data / "block").mkdir()
    (cloud.data / "block/port").write_text("1")
    assert directory.copy_settings()
    (cloud.data / "block/port").unlink()
    assert directory.copy_settings()
    assert not (directory.agents.data / "block/port").exists()


@needs_root
def test_cloud_leaves_the_agents_to_their_supervisor(cloud: Installation) -> None:
    agents = create_directory(cloud).agents
    assert cloud.host_socket("alpha") == agents.host_socket("alpha")
    assert not {"compute", "network"} & {spec.name for spec in specs_of(cloud)}


@needs_root
def test_links_and_pipes_are_not_copied(cloud: Installation) -> None:
    private = cloud.data.with_name("private")
    private.mkdir(mode=0o700)
    (private / "port").write_text("secret of root")
    (cloud.data / "block").symlink_to(private)
    (cloud.data / "keys").mkdir()
    os.mkfifo(cloud.data / "keys/signing.key")
    directory = create_directory(cloud)
    directory.copy_settings()
    assert not (directory.agents.data / "block").exists()
    assert not (directory.agents.data / "keys/signing.key").exists()


@needs_root
@pytest.mark.parametrize("name", ["cloud.agents", "."])
def test_directory_that_another_user_can_change_is_rejected(cloud: Installation, name: str) -> None:
    create_directory(cloud)
    os.chown(cloud.data.parent / name, USER_ID, USER_ID)
    with pytest.raises(Refused, match="other than root"):
        create_directory(cloud)


def test_server_id_cannot_be_a_path() -> None:
    with pytest.raises(Unavailable, match="invalid ID"):
        check_server_ids(DesiredHostState("1", "alpha", (DesiredServer("../../etc/x", None),)))


@pytest.mark.parametrize(("name", "verb"), [("up", "start"), ("demo", "start"), ("down", "stop")])
def test_packaged_cloud_is_started_and_stopped_with_systemctl(
    monkeypatch: pytest.MonkeyPatch, name: str, verb: str
) -> None:
    monkeypatch.delenv(packaged.NOTIFY_SOCKET, raising=False)
    with pytest.raises(Refused, match=f"systemctl {verb} ringstack"):
        packaged.prepare_command(name)


@pytest.mark.parametrize(
    "command", ["status", "volume detach x", "bench object", "bench block", "bench identity"]
)
def test_commands_give_up_root_before_they_read_the_data_directory(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, command: str
) -> None:
    def switch_user(_name: str) -> None:
        raise Refused("Test", "switched the user")

    monkeypatch.setattr(packaged, "is_packaged", lambda _: True)
    monkeypatch.setattr(packaged, "prepare_command", switch_user)
    monkeypatch.setattr(options, "canonical_data_dir", lambda _: pytest.fail("read the PID file"))
    result = CliRunner().invoke(main, [*command.split(), "--data", str(tmp_path)])
    assert "switched the user" in result.output


@needs_root
def test_attach_is_root_only_for_devices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(packaged, "USER", "nobody")
    for name in ("initgroups", "setgid"):
        monkeypatch.setattr(os, name, lambda *_: None)
    try:
        packaged.prepare_command("attach")
        with packaged.as_root():
            assert os.geteuid() == 0
        assert os.geteuid() == USER_ID
    finally:
        os.seteuid(0)


@needs_root
def test_volumes_are_mounted_in_the_directory_of_root(cloud: Installation) -> None:
    agents = create_directory(cloud).agents
    assert mount_point(cloud, LocalAttachment("v", "n", "a", "", "")).is_relative_to(agents.data)


@pytest.mark.parametrize(("attachment_id", "device"), [("../../etc", ""), ("a", "/tmp/nbd0")])
def test_attachment_cannot_name_another_path(attachment_id: str, device: str) -> None:
    with pytest.raises(Corrupt, match="invalid ID or device"):
        LocalAttachment("v", "n", attachment_id, "", "", device)
