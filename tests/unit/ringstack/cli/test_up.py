"""Tests of how `ringstack up` chooses ports and changes addresses and names."""

from __future__ import annotations

import itertools
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from core.auth import keyring
from core.errors import Conflict, Refused, Unavailable
from core.installation import IDENTITY, Installation
from core.real import RealEnv
from ring.file import encode_epoch
from ring.goal import Goal
from ring.store import RingStore, local_devices
from ringstack.apid.operate import ring_change
from ringstack.cli.cloud.up import start
from ringstack.cli.main import main
from ringstack.machine import desired_config
from ringstack.machine.ports import EPHEMERAL_PORT_RANGE, free_port
from ringstack.noded import device_cluster_record
from ringstack.noded.primary import membership_of
from tests.support.small_disk import fill, small_disk
from tests.unit.ringstack.cli.installations import apply_options, check_running, install_cloud


def test_free_port_is_below_the_ephemeral_range() -> None:
    """An outgoing connection could otherwise take the port during a restart."""
    ports = {free_port("127.0.0.1") for _ in range(20)}
    assert len(ports) == 20
    assert max(ports) < int(EPHEMERAL_PORT_RANGE.read_text().split()[0])


def test_an_address_of_another_machine_is_an_error() -> None:
    with pytest.raises(OSError, match="assign"):
        free_port("203.0.113.9")


def install_single_node(data: Path) -> Installation:
    installation = install_cloud(data, "3")
    apply_options(installation)
    return installation


def configured_hosts(installation: Installation) -> set[str]:
    """Return the hosts in the config, membership list, ring and draft ring."""
    store = RingStore(installation.ring)
    epoch = store.current()
    assert epoch is not None
    listed = (*membership_of(installation).members, *epoch.devices, *store.draft().devices)
    addresses = [
        f"tls:{installation.config().cluster_listen}",
        *(entry.address for entry in listed),
    ]
    return {address.rpartition(":")[0] for address in addresses}


@pytest.mark.parametrize(
    "words",
    [
        ["--cluster-listen", "203.0.113.9:7100"],
        ["--cluster-listen", "nonsense"],
        ["--cluster-listen", "127.0.0.1:65535"],
        ["--plain-links"],
        ["--name", "no good"],
        ["--name", "alpha", "--cluster-listen", "127.0.0.1:65535"],
        ["--object-port", "1999", "--api-port", "1999"],
    ],
)
def test_rejected_start_changes_nothing(tmp_path: Path, words: list[str]) -> None:
    """The next start, without options, would otherwise fail too."""
    installation = install_single_node(tmp_path / "cloud")
    config, text = installation.config(), installation.settings_file.read_text()
    command = ["up", "--detach", "--data", str(installation.data), "--proxies", "7", *words]
    result = CliRunner().invoke(main, command)
    assert (result.exit_code, type(result.exception)) == (1, SystemExit)
    assert (installation.config(), installation.settings_file.read_text()) == (config, text)
    assert RingStore(installation.ring).numbers() == [1]


def test_moved_primary_node_is_listed_at_its_new_address(tmp_path: Path) -> None:
    """Join tokens direct new machines to the address in the membership list."""
    installation = install_single_node(tmp_path / "cloud")
    for host in ("127.0.0.2", "127.0.0.3"):
        apply_options(installation, cluster_listen=f"{host}:{free_port(host)}")
        assert configured_hosts(installation) == {f"tls:{host}"}
    with pytest.raises(Conflict, match="--plain-links"):
        check_running(installation, plain_links=True)
    apply_options(installation, plain_links=True)
    assert configured_hosts(installation) == {"tls:127.0.0.3", "tcp:127.0.0.3"}


KILLED_AT_WRITE_SCRIPT = """
import itertools, json, os, pathlib, sys
from ringstack.cli.cloud.apply_settings import Installation, apply_settings, resolve
writes = itertools.count()
def die(event, _):
    if event == "os.rename" and next(writes) == int(sys.argv[2]):
        os._exit(9)
sys.addaudithook(die)
apply_settings(resolve(Installation(pathlib.Path(sys.argv[1])), json.loads(sys.argv[3])))
"""


@pytest.mark.slow
def test_interrupted_address_change_is_finished_by_next_start(tmp_path: Path) -> None:
    """The change is interrupted before each write in turn.

    The ring must not keep addresses that other nodes cannot reach.
    """
    for write in itertools.count():
        installation = install_single_node(tmp_path / str(write))
        options = {"cluster_listen": f"127.0.0.2:{free_port('127.0.0.2')}"}
        words = (str(installation.data), str(write), json.dumps(options))
        result = subprocess.run(
            [sys.executable, "-B", "-c", KILLED_AT_WRITE_SCRIPT, *words], check=False
        )
        assert result.returncode in {0, 9}
        apply_options(installation)
        if installation.config().cluster_listen is None:
            assert RingStore(installation.ring).numbers() == [1]
        else:
            assert configured_hosts(installation) == {"tls:127.0.0.2"}
        if not result.returncode:
            break
    assert write > 3


@pytest.mark.slow
def test_name_and_zone_change_is_atomic(tmp_path: Path) -> None:
    """A node with another name in the ring would serve no device. No data moves."""
    for write in itertools.count():
        installation = install_single_node(tmp_path / str(write))
        apply_options(installation, cluster_listen=f"127.0.0.2:{free_port('127.0.0.2')}")
        store = RingStore(installation.ring)
        before = store.current()
        words = (str(installation.data), str(write), '{"node": "alpha", "zone": 7}')
        result = subprocess.run(
            [sys.executable, "-B", "-c", KILLED_AT_WRITE_SCRIPT, *words], check=False
        )
        assert result.returncode in {0, 9}
        apply_options(installation)
        config, epoch, membership = (
            installation.config(),
            store.current(),
            membership_of(installation),
        )
        assert epoch is not None
        assert before is not None
        locations = {
            (device.node, device.zone) for device in (*epoch.devices, *store.draft().devices)
        }
        locations |= {(member.name, member.zone) for member in membership.members}
        assert locations == {(config.node, config.zone)} == {(membership.keeper, config.zone)}
        assert epoch.tables == before.tables
        if not result.returncode:
            break
    assert (write > 3, locations) == (True, {("alpha", 7)})
    with pytest.raises(Conflict, match="to change --zone"):
        check_running(installation, zone=0)


def initialize_devices(installation: Installation) -> None:
    """Write the identity and ring copy that each device has after the cloud has run."""
    epoch = RingStore(installation.ring).current()
    assert epoch is not None
    for device in epoch.devices:
        path = installation.device_path(device.path)
        path.mkdir(parents=True, exist_ok=True)
        identity = {"device": device.id, "installation": installation.config().installation}
        (path / IDENTITY).write_text(json.dumps(identity))
        (path / device_cluster_record.RING).write_bytes(encode_epoch(epoch))


def test_old_node_name_on_devices_is_not_another_machine(tmp_path: Path) -> None:
    installation = install_single_node(tmp_path)
    initialize_devices(installation)
    apply_options(installation, node="alpha")
    device_cluster_record.adopt_newer(installation)
    assert len(device_cluster_record.device_paths(installation)) == 3


@pytest.mark.parametrize("opened", [False, True])
def test_copy_from_before_a_rename_accepts_only_the_same_name(tmp_path: Path, opened: bool) -> None:
    """With another name, it would serve no device or fork the ring's epoch."""
    for letter in "abc":
        (tmp_path / letter).mkdir()
    installation = install_cloud(tmp_path / "data", *(str(tmp_path / letter) for letter in "abc"))
    if opened:
        apply_options(installation, cluster_listen=f"127.0.0.2:{free_port('127.0.0.2')}")
    shutil.copytree(installation.data, tmp_path / "copy")
    apply_options(installation, node="alpha", zone=7)
    initialize_devices(installation)
    copy = Installation(tmp_path / "copy")
    with pytest.raises(Refused, match="--name alpha --zone 7"):
        device_cluster_record.adopt_newer(copy)
    with pytest.raises(Conflict, match="--name alpha --zone 7"):
        apply_options(copy, node="beta")
    apply_options(copy, node="alpha", zone=7)
    device_cluster_record.adopt_newer(copy)
    assert len(device_cluster_record.device_paths(copy)) == 3


def test_rename_is_rejected_during_a_ring_change(tmp_path: Path) -> None:
    """The change's goal and its rollback ring contain the old names."""
    installation = install_single_node(tmp_path)
    store = RingStore(installation.ring)
    store.write_goal(Goal(store.draft(), 0, max(store.numbers()), 0, 0))
    with pytest.raises(Conflict, match="in progress"):
        apply_options(installation, node="alpha")


def test_ring_cannot_change_during_an_unfinished_rename(tmp_path: Path) -> None:
    """A staged device or a goal would otherwise keep the wrong name."""
    installation = install_single_node(tmp_path)
    with RingStore(installation.ring).locked(), pytest.raises(Conflict, match="another command"):
        apply_options(installation, node="alpha")
    with pytest.raises(Conflict, match="ringstack up"):
        ring_change.set_weight(installation, "0", 50)
    apply_options(installation)
    ring_change.set_weight(installation, "0", 50)


def test_rename_uses_the_newly_given_database_url(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This also applies to an interrupted rename, or no start could fix the URL."""
    invalid_url, valid_url = (f"sqlite:///{tmp_path}/{stem}.db" for stem in ("gone/cloud", "cloud"))
    monkeypatch.setattr(desired_config, "DATABASE_URL_PREFIX", "sqlite:")
    installation = install_cloud(tmp_path / "data", "3")

    def set_database(url: str) -> None:
        installation.write_config(replace(installation.config(), database=url))

    set_database(invalid_url)
    apply_options(installation, zone=7)  # A zone change does not touch the database.
    apply_options(installation, node="alpha", database=valid_url)
    with RingStore(installation.ring).locked(), pytest.raises(Conflict, match="another command"):
        apply_options(installation, node="beta")
    set_database(invalid_url)
    apply_options(installation, database=valid_url)
    assert installation.config().database == valid_url
    assert {device.node for device in local_devices(installation)} == {"beta"}


@pytest.mark.skipif(os.geteuid() != 0, reason="mounts a file system")
def test_start_on_a_full_disk_reports_it(tmp_path: Path) -> None:
    """The error must be printed, because no log can be written."""
    with small_disk(tmp_path / "disk", 8) as disk:
        installation = install_single_node(disk / "cloud")
        for keys in (installation.keys, installation.object_keys):
            keyring.create(keys, RealEnv())
        fill(disk)
        with pytest.raises(Unavailable, match="is full"):
            start(installation, detach=True)
        words = ["up", "--data", str(installation.data), "--proxies", "7"]
        assert "No space left" in CliRunner().invoke(main, words).output
