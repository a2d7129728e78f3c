"""Tests of creating a data directory: devices, policies, ring and validation."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from authd.app import is_single_node
from core.errors import Conflict, Refused
from core.installation import IDENTITY, Installation, public_addresses
from ring.device import Device
from ring.store import RingStore, local_devices
from ringstack.cli.cloud.up import check_same_devices, split_devices, wait_until_settled
from ringstack.cli.main import main
from ringstack.machine.init_data_dir import REGION, device_paths, node_name, policies_for
from ringstack.machine.ports import free_port
from tests.unit.ringstack.cli.installations import apply_options, check_running, install_cloud
from tests.unit.ringstack.noded.cluster import add_node, create_primary


@pytest.mark.parametrize(
    ("count", "replicas", "coded"),
    [
        (1, 1, None),
        (2, 2, None),
        (3, 3, (2, 1)),
        (4, 3, (2, 1)),
        (6, 3, (4, 2)),
        (12, 3, (4, 2)),
    ],
)
def test_policies_follow_the_number_of_devices(count, replicas, coded) -> None:
    """One replica per device is used, up to three. Erasure coding needs three devices."""
    policies = policies_for(count)
    assert policies[0].is_default
    assert policies[0].replicas == replicas
    assert [(p.data, p.parity) for p in policies[1:]] == ([coded] if coded else [])


@pytest.mark.parametrize("count", [1, 2, 3, 4, 6])
def test_ring_contains_all_devices(tmp_path: Path, count: int) -> None:
    """Each device has its own directory and storage node."""
    installation = install_cloud(tmp_path / "cloud", str(count))
    epoch = RingStore(installation.ring).current()
    assert epoch is not None
    assert [device.id for device in epoch.devices] == list(range(count))
    assert [device.path for device in local_devices(installation)] == [
        str(installation.devices / f"d{n}") for n in range(count)
    ]
    assert {device.node for device in epoch.devices} == {installation.config().node}
    assert len({device.address for device in epoch.devices}) == count
    assert epoch.index_replicas == min(3, count)


def test_devices_may_be_directories(tmp_path: Path) -> None:
    """Directories can be given separately or as a comma-separated list."""
    disks = [tmp_path / f"disk{n}" for n in range(3)]
    for disk in disks:
        disk.mkdir()
    device_args = split_devices((f"{disks[0]},{disks[1]}", str(disks[2])))
    installation = install_cloud(tmp_path / "cloud", *device_args)
    assert [device.path for device in local_devices(installation)] == list(map(str, disks))
    check_same_devices(installation, device_args)
    with pytest.raises(Conflict, match="different devices"):
        check_same_devices(installation, ("4",))


@pytest.mark.parametrize(
    ("devices", "code"),
    [(("0",), "DeviceCount"), (("65",), "DeviceCount"), (("/nowhere/at/all",), "NoDevice")],
)
def test_invalid_devices_are_rejected(tmp_path: Path, devices, code) -> None:
    """The data directory is not created."""
    with pytest.raises(Refused) as caught:
        install_cloud(tmp_path / "cloud", *devices)
    assert caught.value.code == code
    assert not (tmp_path / "cloud").exists()


def test_duplicate_device_directory_is_rejected(tmp_path: Path) -> None:
    """Two replicas in one directory would give no redundancy."""
    with pytest.raises(Refused) as caught:
        device_paths(Installation(tmp_path), (str(tmp_path), f"{tmp_path}/."))
    assert caught.value.code == "DeviceTwice"


def test_non_empty_directory_is_rejected_as_new_device(tmp_path: Path) -> None:
    """The storage node would otherwise reject it after the cloud was created."""
    (tmp_path / "disk" / "photos").mkdir(parents=True)
    with pytest.raises(Refused, match="not empty"):
        install_cloud(tmp_path / "cloud", str(tmp_path / "disk"))
    assert not (tmp_path / "cloud").exists()


def test_partial_installation_is_not_overwritten(tmp_path: Path) -> None:
    """A ring without a config file may belong to data that is still needed."""
    installation = install_cloud(tmp_path / "cloud", "1")
    (installation.data / "config.json").unlink()
    with pytest.raises(Conflict, match="remove it"):
        install_cloud(tmp_path / "cloud", "1")


def test_node_name_is_valid_in_the_ring() -> None:
    device = Device(0, "d0", 1, 1, node_name(), "unix:x", "/x", 1)
    assert device.node == node_name()


def test_first_start_options_cannot_change_later(tmp_path: Path) -> None:
    """An option that would have no effect is rejected, and the error names it."""
    installation = install_cloud(tmp_path / "cloud", "1")
    with pytest.raises(Conflict, match="--region"):
        apply_options(installation, region="mars")
    with pytest.raises(Conflict, match="--without"):
        apply_options(installation, without=["compute"])


def test_region_name_is_configurable_and_validated(tmp_path: Path) -> None:
    """The name appears in signatures and in the catalog, so its format is limited."""
    assert install_cloud(tmp_path / "cloud", "1", region="eu-home-1").config().region == "eu-home-1"
    with pytest.raises(Refused, match="letters"):
        install_cloud(tmp_path / "other", "1", region="a/b")
    assert not (tmp_path / "other").exists()


def address_settings(listen: str) -> dict[str, object]:
    return {"listen": listen, "object_port": free_port(listen), "api_port": free_port(listen)}


def test_only_single_node_cloud_can_change_address(tmp_path: Path) -> None:
    """Other nodes would still use the old address."""
    installation = install_cloud(tmp_path / "cloud", "1")
    old = public_addresses(installation.config())
    new_address = address_settings("127.0.0.2")
    apply_options(installation, **new_address)
    config = installation.config()
    assert {name: getattr(config, name) for name in new_address} == new_address
    assert set(config.former) == set(old)
    primary, primary_address = create_primary(tmp_path / "keeper"), address_settings("127.0.0.2")
    apply_options(primary, **primary_address)
    assert is_single_node(primary, primary.config())
    add_node(primary, tmp_path / "beta", "beta")
    assert not is_single_node(primary, primary.config())
    apply_options(primary, **primary_address)
    with pytest.raises(Conflict, match="other nodes"):
        apply_options(primary, **address_settings("127.0.0.3"))


def test_running_cloud_rejects_changed_options(tmp_path: Path) -> None:
    """The error advises stopping the cloud, rather than ignoring the option."""
    installation = install_cloud(tmp_path / "cloud", "1")
    check_running(installation, object_port=installation.config().object_port, api_port=0)
    for options in ({"object_port": 8081}, {"proxy_count": 7}, {"listen": "127.0.0.2"}):
        with pytest.raises(Conflict, match="stop the cloud first"):
            check_running(installation, **options)


def test_database_url_can_change_but_not_its_backend(tmp_path: Path) -> None:
    """This allows correcting a wrong password after a failed first start."""
    installation = install_cloud(tmp_path / "cloud", "1")
    old, new = (f"postgresql+asyncpg://cloud:{password}@db/cloud" for password in ("old", "new"))
    with pytest.raises(Conflict, match="--database"):
        apply_options(installation, database=old)
    installation.write_config(replace(installation.config(), database=old))
    with pytest.raises(Conflict, match="stop the cloud first"):
        check_running(installation, database=new)
    apply_options(installation, database=new)
    assert installation.config().database == new


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (["--database", "postgresql://db/cloud"], "postgresql+asyncpg://USER"),
        (["--data", "/dev/null/cloud"], "/dev/null/cloud"),
    ],
)
def test_invalid_up_options_fail_with_a_short_message(
    tmp_path: Path, words: list[str], told: str
) -> None:
    result = CliRunner().invoke(main, ["up", "--data", str(tmp_path / "cloud"), *words])
    assert isinstance(result.exception, SystemExit)
    assert told in result.output
    assert not (tmp_path / "cloud").exists()


def test_first_start_options_can_be_repeated(tmp_path: Path) -> None:
    """A service file passes the same options at every start."""
    installation = install_cloud(tmp_path / "cloud", "1")
    options = {"node": installation.config().node, "zone": 1, "region": REGION}
    check_running(installation, **options)
    apply_options(installation, **options)


@pytest.mark.parametrize("command", ["up", "demo"])
def test_port_in_use_leaves_no_data_directory(tmp_path: Path, command: str) -> None:
    """A retry with another port would otherwise find a cloud configured for this one."""
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = str(other.getsockname()[1])
        words = [command, "--data", str(tmp_path / "cloud"), "--object-port", port]
        result = CliRunner().invoke(main, words)
    assert result.exit_code == 1
    assert "choose another with --object-port" in result.output
    assert not (tmp_path / "cloud").exists()


def test_ring_add_requires_a_usable_new_directory(tmp_path: Path) -> None:
    """A directory that cannot be created, or is already a device, is rejected."""
    installation = install_cloud(tmp_path / "cloud", "1")

    def add(path: Path | str) -> str:
        words = ["ring", "add", "--data", str(installation.data), "--path", str(path)]
        return CliRunner().invoke(main, words).output

    assert "cannot be created" in add("/dev/null/x")
    assert "is already device 0" in add(installation.data / local_devices(installation)[0].path)
    assert "Staged device 1" in add(tmp_path / "extra")
    assert (tmp_path / "extra").is_dir()


@pytest.mark.parametrize("copied", [False, True])
def test_devices_move_with_the_data_directory(tmp_path: Path, copied: bool) -> None:
    """This applies at any depth. A copy must not write to the original's devices."""
    old, new, elsewhere = tmp_path / "old", tmp_path / "new", tmp_path / "disk"
    paths = [old / "devices" / "d0", old / "fast" / "one", elsewhere]
    for path in paths:
        path.mkdir(parents=True)
    install_cloud(old, *map(str, paths))
    for path in paths:
        (path / IDENTITY).write_text("{}")
    if copied:
        shutil.copytree(old, new)
    else:
        old.rename(new)
    moved = Installation(new)
    resolved_paths = [moved.device_path(device.path) for device in local_devices(moved)]
    assert resolved_paths == [new / "devices" / "d0", new / "fast" / "one", elsewhere]
    check_same_devices(moved, tuple(map(str, resolved_paths)))


def test_start_or_stop_in_progress_is_waited_for(tmp_path: Path) -> None:
    """A supervisor that is stopping does not count as a running cloud."""
    installation = install_cloud(tmp_path / "cloud", "1")
    assert installation.settled()
    command = [
        sys.executable,
        "-c",
        "input()",
        "ringstack.supervisor",
        "--data",
        str(installation.data),
    ]
    with subprocess.Popen(command, stdin=subprocess.PIPE) as process:
        installation.pid_file.write_text(f"{process.pid}\n")
        while installation.supervisor_pid() is None:
            os.sched_yield()
        assert not installation.settled()  # The supervisor is still starting.
        installation.state_file.write_text("[]")
        assert installation.settled()
        installation.stopping_file.touch()
        assert not installation.settled()
        process.kill()
        process.wait()
        wait_until_settled(installation)


def test_cloud_with_lost_config_is_not_reinstalled(tmp_path: Path) -> None:
    """Advising the operator to remove the ring would lead to losing the secrets too."""
    installation = install_cloud(tmp_path / "cloud", "1")
    installation.known.mkdir()
    secrets = installation.secrets()
    (installation.data / "config.json").unlink()
    for _ in ("with its ring", "without"):
        with pytest.raises(Conflict, match="restore the file"):
            install_cloud(installation.data, "1")
        shutil.rmtree(installation.ring, ignore_errors=True)
    assert installation.secrets() == secrets
