"""Restores of a highly available cloud, with the commands of docs/operations/backup.md."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests

from core.errors import Unavailable
from core.rpc.mtls import Trust
from ring.store import RingStore
from ringstack.noded.database_cluster import packages
from ringstack.noded.database_cluster.record import read_record
from ringstack.noded.database_cluster.seat_files import seat_directory
from tests.support import tool_install
from tests.support.labs.ha_lab import Api, HaLab, Machine, until

pytestmark = [pytest.mark.slow, pytest.mark.long]

TIMEOUT_S = 180.0
NETWORKS = "/network/v2.0/networks"
ENCRYPTION = {"provider": "luks", "control_location": "back-end", "key_size": 256}


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[HaLab]:
    """A highly available cloud with the encrypted volume `secret` and the network `kept`."""
    with tool_install.install_lock():
        packages.install(print, is_controller=True)
    tool_install.debian(lambda: set() if shutil.which("qemu-io") else {"qemu-utils"})
    with HaLab(tmp_path) as lab:
        first = lab.nodes[0]
        first.command("ha", "enable")
        api = first.api()
        body = {"volume_type": {"name": "sealed"}}
        sealed = api.call("POST", "/volume/v3/types", body)["volume_type"]["id"]
        encryption = {"encryption": ENCRYPTION | {"cipher": "aes-xts-plain64"}}
        api.call("POST", f"/volume/v3/types/{sealed}/encryption", encryption)
        body = {"volume": {"name": "secret", "size": 1, "volume_type": sealed}}
        path = "/volume/v3/volumes/" + api.call("POST", "/volume/v3/volumes", body)["volume"]["id"]
        until(lambda: api.call("GET", path)["volume"]["status"] == "available", "the volume")
        assert api.call("GET", path)["volume"]["encrypted"]
        use_volume(first, "write")
        api.call("POST", NETWORKS, {"network": {"name": "kept"}})
        (lab.root / "recovery.key").write_text(first.cloud.command("backup", "key"))
        yield lab


def use_volume(machine: Machine, operation: str) -> None:
    """Write a pattern to the volume, or verify the pattern with `operation` "read"."""
    cloud = machine.cloud
    cloud.env = json.loads(cloud.command("env", "--format", "json"))
    uri = cloud.run("ringstack", "volume", "export", "secret", "--data", cloud.data).stdout.strip()
    cloud.run("qemu-io", "-f", "raw", "-c", f"{operation} -P 0x5a 0 1M", uri)
    cloud.run("ringstack", "volume", "detach", "secret", "--data", cloud.data)


def database_directory(machine: Machine) -> Path:
    record = read_record(machine.installation)
    assert record is not None
    return seat_directory(machine.installation, record)


def lose_all_but_devices(machine: Machine) -> None:
    machine.power_off()
    machine.save_logs()
    shutil.rmtree(database_directory(machine))
    for path in machine.installation.data.iterdir():
        if path != machine.installation.devices:
            shutil.rmtree(path) if path.is_dir() else path.unlink()


def refusal(machine: Machine, *arguments: str) -> str:
    with pytest.raises(Unavailable) as caught:
        machine.command(*arguments)
    return caught.value.message


def log_in(machine: Machine) -> Api:
    def attempt() -> Api | None:
        try:
            api = machine.api()
        except requests.HTTPError as error:
            assert error.response.status_code == 503  # noqa: PT017
            return None
        # The node may issue a token just before it receives the new token keys.
        return api if api.request("GET", NETWORKS).ok else None

    return until(attempt, f"the APIs of {machine.name}", TIMEOUT_S)


def numbers(machine: Machine) -> tuple[int, int]:
    """Return the numbers of a node's ring epoch and membership list."""
    installation = machine.installation
    epoch_number = max(RingStore(installation.ring).numbers())
    return epoch_number, Trust(installation.identity).membership().version


def doctor(machine: Machine) -> str:
    return machine.cloud.command("doctor", check=False)


def test_all_three_databases_are_restored(lab: HaLab) -> None:
    """The archive is from a controller other than the primary node, and predates a ring change."""
    first, second, third = lab.nodes
    restore = ("backup", "restore", str(lab.root / "second.age"), "--database-only")
    assert "store: stored" in third.command("backup", "create")
    second.command("backup", "create", "--output", restore[2])
    old_api = first.api()
    findings = old_api.call("GET", "/operate/v1/health")["health"]["findings"]
    assert any("any one node may fail" in finding["text"] for finding in findings)
    assert "ok   primary node: n0 holds the lease" in doctor(third)
    assert "still run on the previous database" in refusal(third, *restore)

    first.command("ring", "add", "--path", str(first.installation.devices / "extra"))
    first.command("ring", "apply")
    epoch_number, list_version = numbers(first)
    for machine in lab.nodes:
        machine.power_off()
    for machine in (first, second):
        shutil.rmtree(database_directory(machine))
    shutil.rmtree(database_directory(third) / "state" / "etcd")
    for machine in lab.nodes:
        machine.power_on()
    assert old_api.request("GET", NETWORKS).status_code == 503
    assert "BAD  high availability: no reachable controller runs" in doctor(first)
    assert f"{database_directory(third)} on node n2" in refusal(third, *restore)
    shutil.rmtree(database_directory(third))
    third.command(*restore)

    for machine in lab.nodes:
        assert log_in(machine).id_of(NETWORKS, "kept")
    until(lambda: old_api.request("GET", NETWORKS).status_code == 401, "the new token keys")
    use_volume(second, "read")
    until(lambda: "any one node may fail" in doctor(third), "a healthy cluster")
    third.command("check", "cloud")
    assert numbers(third) >= (epoch_number, list_version)
    second.command("ring", "add", "--path", str(second.installation.devices / "extra"))
    second.command("ring", "apply")
    assert numbers(second)[0] > epoch_number
    assert (len(first.devices()), len(second.devices())) == (2, 2)


def test_every_node_is_restored_from_its_own_archive(lab: HaLab) -> None:
    key_file = ("--key-file", str(lab.root / "recovery.key"))
    for machine in lab.nodes:
        machine.command("backup", "create", "--output", str(lab.root / f"{machine.name}.age"))
    first, second, third = lab.nodes
    first.api().call("POST", NETWORKS, {"network": {"name": "newer"}})
    first.command("backup", "create")
    for machine in lab.nodes:
        lose_all_but_devices(machine)
    for machine in lab.nodes:
        machine.command("backup", "restore", str(lab.root / f"{machine.name}.age"), *key_file)
        machine.power_on()
    second.command("backup", "restore", "--database-only")
    assert log_in(third).id_of(NETWORKS, "newer")
    use_volume(third, "read")


def test_cloud_is_restored_without_high_availability(lab: HaLab) -> None:
    """The first node is gone, the second has only its devices, and the third its files too."""
    first, second, third = lab.nodes
    archive = str(lab.root / "second.age")
    second.command("backup", "create", "--output", archive)
    first.delete_disks()
    lose_all_but_devices(second)
    third.power_off()
    list_version = numbers(third)[1]
    restore = ("backup", "restore", archive, "--key-file", str(lab.root / "recovery.key"))
    second.command(*restore, "--sqlite-on", second.name)
    third.command(*restore, "--database-only", "--sqlite-on", second.name)
    second.power_on()
    third.power_on()

    api = log_in(second)
    assert api.id_of(NETWORKS, "kept")
    api.call("POST", NETWORKS, {"network": {"name": "after"}})
    use_volume(second, "read")
    until(lambda: third.client("swift", "stat", check=False).returncode == 0, "a login at n2")
    assert numbers(third)[1] > list_version
    second.command("node", "remove", first.name, "--lost")
    lab.add_node(via=second)
    second.command("ring", "apply")
    second.command("node", "remove", first.name)
    second.command("ha", "enable")
    assert log_in(third).id_of(NETWORKS, "after")
