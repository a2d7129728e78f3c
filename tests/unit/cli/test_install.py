"""Making a data directory: devices, policies, ring, and what is refused."""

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

from apid.services.identity import is_alone
from cli.cloud.init_data_dir import REGION, device_paths, install, node_name, policies_for
from cli.cloud.up import (
    check_same_devices,
    check_same_settings,
    check_unchanged,
    free_port,
    move,
    split,
    wait_until_settled,
)
from cli.main import main
from core.errors import Conflict, Refused
from core.installation import IDENTITY, Installation, doors_of
from ring.device import Device
from ring.store import RingStore, local_devices
from tests.unit.noded.cluster import add_node, make_keeper


def made(data: Path, *devices: str, region: str = REGION) -> Installation:
    installation = Installation(data)
    install(
        installation,
        devices=devices,
        listen="127.0.0.1",
        object_port=8080,
        api_port=5000,
        proxy_count=2,
        region=region,
    )
    return installation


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
    """As many copies as can lie apart, up to three; erasure coding from three devices on."""
    policies = policies_for(count)
    assert policies[0].is_default
    assert policies[0].replicas == replicas
    assert [(p.data, p.parity) for p in policies[1:]] == ([coded] if coded else [])


@pytest.mark.parametrize("count", [1, 2, 3, 4, 6])
def test_a_cloud_of_any_size_has_a_ring_over_its_devices(tmp_path: Path, count: int) -> None:
    """Every device is in the ring, with its own directory and storage node."""
    installation = made(tmp_path / "cloud", str(count))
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
    """Mounted disks, given once each or in one list; they must exist."""
    disks = [tmp_path / f"disk{n}" for n in range(3)]
    for disk in disks:
        disk.mkdir()
    given = split((f"{disks[0]},{disks[1]}", str(disks[2])))
    installation = made(tmp_path / "cloud", *given)
    assert [device.path for device in local_devices(installation)] == list(map(str, disks))
    check_same_devices(installation, given)
    with pytest.raises(Conflict, match="other devices"):
        check_same_devices(installation, ("4",))


@pytest.mark.parametrize(
    ("devices", "code"),
    [(("0",), "DeviceCount"), (("65",), "DeviceCount"), (("/nowhere/at/all",), "NoDevice")],
)
def test_devices_that_cannot_be_are_refused(tmp_path: Path, devices, code) -> None:
    """Before anything is made."""
    with pytest.raises(Refused) as caught:
        made(tmp_path / "cloud", *devices)
    assert caught.value.code == code
    assert not (tmp_path / "cloud").exists()


def test_the_same_directory_twice_is_refused(tmp_path: Path) -> None:
    """Two replicas on one disk would be one."""
    with pytest.raises(Refused) as caught:
        device_paths(Installation(tmp_path), (str(tmp_path), f"{tmp_path}/."))
    assert caught.value.code == "DeviceTwice"


def test_a_directory_that_is_not_empty_is_no_new_device(tmp_path: Path) -> None:
    """Storage nodes would refuse it, once the cloud has been made."""
    (tmp_path / "disk" / "photos").mkdir(parents=True)
    with pytest.raises(Refused, match="not empty"):
        made(tmp_path / "cloud", str(tmp_path / "disk"))
    assert not (tmp_path / "cloud").exists()


def test_a_half_made_directory_is_not_made_again(tmp_path: Path) -> None:
    """A ring without settings may belong to data that is still needed."""
    installation = made(tmp_path / "cloud", "1")
    (installation.data / "config.json").unlink()
    with pytest.raises(Conflict, match="remove it"):
        made(tmp_path / "cloud", "1")


def test_the_name_of_a_machine_is_safe_for_the_ring() -> None:
    """Whatever the host is called."""
    device = Device(0, "d0", 1, 1, node_name(), "unix:x", "/x", 1)
    assert device.node == node_name()


@pytest.mark.parametrize(
    "named",
    [{"region": "mars"}, {"without": ("compute",)}],
)
def test_what_is_settled_at_the_first_start_is_not_ignored_later(
    tmp_path: Path, named: dict[str, object]
) -> None:
    """An option that would have no effect is refused, in words that name it."""
    config = made(tmp_path / "cloud", "1").config()
    with pytest.raises(Conflict, match=f"--{next(iter(named)).replace('_', '-')}"):
        check_same_settings(config, named)


def test_a_region_may_have_a_name_of_its_own(tmp_path: Path) -> None:
    """It stands in signatures and in the catalog, so not every text will do."""
    assert made(tmp_path / "cloud", "1", region="eu-home-1").config().region == "eu-home-1"
    with pytest.raises(Refused, match="letters"):
        made(tmp_path / "other", "1", region="a/b")
    assert not (tmp_path / "other").exists()


def elsewhere(listen: str) -> dict[str, object]:
    return {"listen": listen, "object_port": free_port(listen), "api_port": free_port(listen)}


def test_a_cloud_alone_may_move_to_another_address(tmp_path: Path) -> None:
    """Not one that other nodes know by the old one."""
    installation = made(tmp_path / "cloud", "1")
    old = doors_of(installation.config())
    place = elsewhere("127.0.0.2")
    move(installation, place)
    config = installation.config()
    assert {name: getattr(config, name) for name in place} == place
    assert set(config.former) == set(old)
    keeper, home = make_keeper(tmp_path / "keeper"), elsewhere("127.0.0.2")
    move(keeper, home)
    assert is_alone(keeper, keeper.config())
    add_node(keeper, tmp_path / "beta", "beta")
    assert not is_alone(keeper, keeper.config())
    move(keeper, home)
    with pytest.raises(Conflict, match="other nodes"):
        move(keeper, elsewhere("127.0.0.3"))


def test_a_cloud_that_runs_says_that_it_must_be_stopped_for_a_change(tmp_path: Path) -> None:
    """Nothing is accepted and ignored."""
    installation = made(tmp_path / "cloud", "1")
    check_unchanged(installation, {"object_port": 8080, "proxies": None}, {})
    for named in ({"object_port": 8081}, {"proxies": 7}, {"listen": "127.0.0.2"}):
        with pytest.raises(Conflict, match="stop the cloud first"):
            check_unchanged(installation, named, {})


def test_a_database_may_have_another_password_or_be_elsewhere(tmp_path: Path) -> None:
    """Also when the first start has failed for a wrong one. Nobody takes it for another kind of database."""
    installation = made(tmp_path / "cloud", "1")
    old, new = (f"postgresql+asyncpg://cloud:{one}@db/cloud" for one in ("old", "new"))
    with pytest.raises(Conflict, match="--database"):
        check_same_settings(installation.config(), {"database": old})
    installation.write_config(replace(installation.config(), database=old))
    check_same_settings(installation.config(), {"database": new})
    with pytest.raises(Conflict, match="stop the cloud first"):
        check_unchanged(installation, {"database": new}, {})
    move(installation, {"database": new})
    assert installation.config().database == new


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (["--database", "postgresql://db/cloud"], "postgresql+asyncpg://USER"),
        (["--data", "/dev/null/cloud"], "/dev/null/cloud"),
    ],
)
def test_what_cannot_be_is_told_in_one_line(tmp_path: Path, words: list[str], told: str) -> None:
    result = CliRunner().invoke(main, ["up", "--data", str(tmp_path / "cloud"), *words])
    assert isinstance(result.exception, SystemExit)
    assert told in result.output
    assert not (tmp_path / "cloud").exists()


def test_options_of_the_first_start_may_be_repeated(tmp_path: Path) -> None:
    """A service file calls the same line each time; port 0 means any."""
    config = made(tmp_path / "cloud", "1").config()
    check_same_settings(config, {"name": config.node, "zone": 1})


@pytest.mark.parametrize("command", ["up", "demo"])
def test_a_taken_port_leaves_nothing_behind(tmp_path: Path, command: str) -> None:
    """Otherwise the next try, with another port, would meet a cloud that was made for the taken one."""
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = str(other.getsockname()[1])
        words = [command, "--data", str(tmp_path / "cloud"), "--object-port", port]
        result = CliRunner().invoke(main, words)
    assert result.exit_code == 1
    assert "choose another with --object-port" in result.output
    assert not (tmp_path / "cloud").exists()


def test_a_device_is_a_directory_that_can_be_used(tmp_path: Path) -> None:
    """One that cannot be made would be sent data for ever; one that is in the ring is no second device."""
    installation = made(tmp_path / "cloud", "1")

    def add(path: Path | str) -> str:
        words = ["ring", "add", "--data", str(installation.data), "--path", str(path)]
        return CliRunner().invoke(main, words).output

    assert "none can be made there" in add("/dev/null/x")
    assert "is device 0 already" in add(installation.data / local_devices(installation)[0].path)
    assert "Staged device 1" in add(tmp_path / "extra")
    assert (tmp_path / "extra").is_dir()


@pytest.mark.parametrize("copied", [False, True])
def test_devices_of_a_data_directory_that_was_moved_are_found_in_it(
    tmp_path: Path, copied: bool
) -> None:
    """Wherever they lie below it; and nobody writes to the original of a copy, which is about to be removed."""
    old, new, elsewhere = tmp_path / "old", tmp_path / "new", tmp_path / "disk"
    paths = [old / "devices" / "d0", old / "fast" / "one", elsewhere]
    for path in paths:
        path.mkdir(parents=True)
    made(old, *map(str, paths))
    for path in paths:
        (path / IDENTITY).write_text("{}")
    if copied:
        shutil.copytree(old, new)
    else:
        old.rename(new)
    moved = Installation(new)
    found = [moved.device_path(device.path) for device in local_devices(moved)]
    assert found == [new / "devices" / "d0", new / "fast" / "one", elsewhere]
    check_same_devices(moved, tuple(map(str, found)))


def test_another_start_or_stop_is_waited_for(tmp_path: Path) -> None:
    """A supervisor that has been told to end is no cloud that runs."""
    installation = made(tmp_path / "cloud", "1")
    assert installation.settled()
    command = [sys.executable, "-c", "input()", "cli.supervisor", "--data", str(installation.data)]
    with subprocess.Popen(command, stdin=subprocess.PIPE) as process:
        installation.pid_file.write_text(f"{process.pid}\n")
        while installation.supervisor_pid() is None:
            os.sched_yield()
        assert not installation.settled()  # it is starting
        installation.state_file.write_text("[]")
        assert installation.settled()
        installation.stopping_file.touch()
        assert not installation.settled()
        process.kill()
        process.wait()
        wait_until_settled(installation)


def test_a_cloud_that_has_lost_its_settings_is_not_made_anew(tmp_path: Path) -> None:
    """Who is told to remove its ring would lose its secrets next."""
    installation = made(tmp_path / "cloud", "1")
    installation.known.mkdir()
    secrets = installation.secrets()
    (installation.data / "config.json").unlink()
    for _ in ("with its ring", "without"):
        with pytest.raises(Conflict, match="put that back"):
            made(installation.data, "1")
        shutil.rmtree(installation.ring, ignore_errors=True)
    assert installation.secrets() == secrets
