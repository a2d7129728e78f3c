"""What `ringstack up` decides by itself."""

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

from apid.operate import ring_change
from cli.cloud.up import CONNECTIONS, change, check_unchanged, free_port, move, start
from cli.main import main
from core.auth import keyring
from core.errors import Conflict, Refused, Unavailable
from core.installation import IDENTITY, Installation
from core.real import RealEnv
from noded import device_cluster_record
from noded.primary import roster_of
from ring.file import encode_epoch
from ring.goal import Goal
from ring.store import RingStore, local_devices
from tests.support.small_disk import fill, small_disk
from tests.unit.cli.test_install import elsewhere, made


def test_a_port_is_none_that_a_connection_may_take() -> None:
    """Or a cloud that is down for a moment would find its port in use."""
    ports = {free_port("127.0.0.1") for _ in range(20)}
    assert len(ports) == 20
    assert max(ports) < int(CONNECTIONS.read_text().split()[0])


def test_an_address_of_another_machine_is_an_error() -> None:
    with pytest.raises(OSError, match="assign"):
        free_port("203.0.113.9")


def alone(data: Path) -> Installation:
    installation = made(data, "3")
    move(installation, elsewhere("127.0.0.1"))
    return installation


def known_at(installation: Installation) -> set[str]:
    """The hosts that settings, list of nodes, ring and wanted ring have."""
    store = RingStore(installation.ring)
    epoch = store.current()
    assert epoch is not None
    listed = (*roster_of(installation).members, *epoch.devices, *store.draft().devices)
    addresses = [f"tls:{installation.config().cluster_listen}", *(one.address for one in listed)]
    return {one.rpartition(":")[0] for one in addresses}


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
def test_a_start_that_is_refused_changes_nothing(tmp_path: Path, words: list[str]) -> None:
    """Or the next one, without options, would fail as well."""
    installation = alone(tmp_path / "cloud")
    config = installation.config()
    command = ["up", "--detach", "--data", str(installation.data), "--proxies", "7", *words]
    result = CliRunner().invoke(main, command)
    assert (result.exit_code, type(result.exception)) == (1, SystemExit)
    assert installation.config() == config
    assert RingStore(installation.ring).numbers() == [1]


def test_a_keeper_that_has_moved_is_listed_at_its_new_address(tmp_path: Path) -> None:
    """Tokens send new machines to where the list says."""
    installation = alone(tmp_path / "cloud")
    for host in ("127.0.0.2", "127.0.0.3"):
        change(installation, {}, f"{host}:{free_port(host)}", plain_links=False)
        assert known_at(installation) == {f"tls:{host}"}
    with pytest.raises(Conflict, match="--plain-links"):
        check_unchanged(installation, {"plain_links": True}, {})
    change(installation, {}, None, plain_links=True)
    assert known_at(installation) == {"tls:127.0.0.3", "tcp:127.0.0.3"}


KILLED = """
import itertools, json, os, pathlib, sys
from cli.cloud.up import Installation, change
writes = itertools.count()
def die(event, _):
    if event == "os.rename" and next(writes) == int(sys.argv[3]):
        os._exit(9)
sys.addaudithook(die)
change(Installation(pathlib.Path(sys.argv[1])), json.loads(sys.argv[4]), sys.argv[2], plain_links=False)
"""


@pytest.mark.slow
def test_a_change_of_address_that_was_cut_off_is_finished_by_any_start(tmp_path: Path) -> None:
    """Before whichever write. The ring would else keep addresses that no other node reaches."""
    for write in itertools.count():
        installation = alone(tmp_path / str(write))
        words = (str(installation.data), f"127.0.0.2:{free_port('127.0.0.2')}", str(write), "{}")
        done = subprocess.run([sys.executable, "-B", "-c", KILLED, *words], check=False)
        assert done.returncode in {0, 9}
        change(installation, {}, None, plain_links=False)
        if installation.config().cluster_listen is None:
            assert RingStore(installation.ring).numbers() == [1]
        else:
            assert known_at(installation) == {"tls:127.0.0.2"}
        if not done.returncode:
            break
    assert write > 3


@pytest.mark.slow
def test_a_change_of_name_and_zone_is_whole_or_not_at_all(tmp_path: Path) -> None:
    """Wherever it is cut off: a node that the ring knows by another name would serve no device. Nothing moves."""
    for write in itertools.count():
        installation = alone(tmp_path / str(write))
        change(installation, {}, f"127.0.0.2:{free_port('127.0.0.2')}", plain_links=False)
        store = RingStore(installation.ring)
        before = store.current()
        words = (str(installation.data), "", str(write), '{"node": "alpha", "zone": 7}')
        done = subprocess.run([sys.executable, "-B", "-c", KILLED, *words], check=False)
        assert done.returncode in {0, 9}
        change(installation, {}, None, plain_links=False)
        config, epoch, roster = installation.config(), store.current(), roster_of(installation)
        assert epoch is not None
        assert before is not None
        places = {(one.node, one.zone) for one in (*epoch.devices, *store.draft().devices)}
        places |= {(one.name, one.zone) for one in roster.members}
        assert places == {(config.node, config.zone)} == {(roster.keeper, config.zone)}
        assert epoch.tables == before.tables
        if not done.returncode:
            break
    assert (write > 3, places) == (True, {("alpha", 7)})
    with pytest.raises(Conflict, match="--zone changes"):
        check_unchanged(installation, {"zone": 0}, {})


def rename(installation: Installation, **place: object) -> None:
    change(installation, place, None, plain_links=False)


def as_if_run(installation: Installation) -> None:
    """Each device keeps the ring that it has followed."""
    epoch = RingStore(installation.ring).current()
    assert epoch is not None
    for one in epoch.devices:
        path = installation.device_path(one.path)
        path.mkdir(parents=True, exist_ok=True)
        identity = {"device": one.id, "installation": installation.config().installation}
        (path / IDENTITY).write_text(json.dumps(identity))
        (path / device_cluster_record.RING).write_bytes(encode_epoch(epoch))


def test_the_former_name_on_the_devices_is_no_other_machine(tmp_path: Path) -> None:
    installation = alone(tmp_path)
    as_if_run(installation)
    rename(installation, node="alpha")
    device_cluster_record.take_newer(installation)
    assert len(device_cluster_record.device_paths(installation)) == 3


@pytest.mark.parametrize("opened", [False, True])
def test_a_copy_from_before_a_new_name_takes_that_one_alone(tmp_path: Path, opened: bool) -> None:
    """Under another it would serve no device, or make a second ring of the same number."""
    for one in "abc":
        (tmp_path / one).mkdir()
    installation = made(tmp_path / "data", *(str(tmp_path / one) for one in "abc"))
    move(installation, elsewhere("127.0.0.1"))
    if opened:
        change(installation, {}, f"127.0.0.2:{free_port('127.0.0.2')}", plain_links=False)
    shutil.copytree(installation.data, tmp_path / "copy")
    rename(installation, node="alpha", zone=7)
    as_if_run(installation)
    copy = Installation(tmp_path / "copy")
    with pytest.raises(Refused, match="--name alpha --zone 7"):
        device_cluster_record.take_newer(copy)
    with pytest.raises(Conflict, match="--name alpha --zone 7"):
        rename(copy, node="beta")
    rename(copy, node="alpha", zone=7)
    device_cluster_record.take_newer(copy)
    assert len(device_cluster_record.device_paths(copy)) == 3


def test_a_ring_on_its_way_keeps_its_names(tmp_path: Path) -> None:
    """Its goal, and the ring to turn back to, have the former ones."""
    installation = alone(tmp_path)
    store = RingStore(installation.ring)
    store.write_goal(Goal(store.draft(), 0, max(store.numbers()), 0, 0))
    with pytest.raises(Conflict, match="under way"):
        rename(installation, node="alpha")


def test_the_ring_is_not_changed_between_two_names(tmp_path: Path) -> None:
    """A device that was staged under one of them, or a goal, would stay so."""
    installation = alone(tmp_path)
    with RingStore(installation.ring).locked(), pytest.raises(Conflict, match="another command"):
        rename(installation, node="alpha")
    with pytest.raises(Conflict, match="ringstack up"):
        ring_change.set_weight(installation, "0", 50)
    rename(installation)
    ring_change.set_weight(installation, "0", 50)


def test_a_new_name_goes_to_the_database_where_it_is_now(tmp_path: Path) -> None:
    """Also one that was cut off: no start could else say where that is."""
    gone, there = (f"sqlite+aiosqlite:///{tmp_path}/{one}.db" for one in ("gone/cloud", "cloud"))
    installation = alone(tmp_path / "data")
    move(installation, {"database": gone})
    rename(installation, zone=7)  # which no row has
    rename(installation, node="alpha", database=there)
    with RingStore(installation.ring).locked(), pytest.raises(Conflict, match="another command"):
        rename(installation, node="beta")
    move(installation, {"database": gone})
    rename(installation, database=there)
    assert installation.config().database == there
    assert {one.node for one in local_devices(installation)} == {"beta"}


@pytest.mark.skipif(os.geteuid() != 0, reason="mounts a file system")
def test_a_start_on_a_full_disk_says_so(tmp_path: Path) -> None:
    """No log can."""
    with small_disk(tmp_path / "disk", 8) as disk:
        installation = alone(disk / "cloud")
        for keys in (installation.keys, installation.object_keys):
            keyring.create(keys, RealEnv())
        fill(disk)
        with pytest.raises(Unavailable, match="is full"):
            start(installation, detach=True)
        words = ["up", "--data", str(installation.data), "--proxies", "7"]
        assert "No space left" in CliRunner().invoke(main, words).output
