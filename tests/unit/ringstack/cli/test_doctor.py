"""Tests of `ringstack doctor` findings for processes, hosts, devices and TLS."""

from __future__ import annotations

import datetime as dt
from pathlib import Path
from typing import Any

import msgspec
import pytest

from objectd import wire
from ring.build import build
from ringstack.apid.operate.health_checks import (
    check_certificate,
    check_partition_count,
    device_finding,
    network_findings,
    process_finding,
)
from ringstack.cli.cloud.doctor import check_haproxy, check_ipxe
from tests.model import rings


def agent(host: str, *, alive: bool = True, **settings: Any) -> dict[str, Any]:
    return {
        "id": f"{host}-{next(iter(settings))}",
        "host": host,
        "alive": alive,
        "configurations": settings,
    }


def test_network_faults_are_reported_once_per_host() -> None:
    """A dead host is a failure; a faulty resource is a note with its ID and reason."""
    findings = network_findings(
        [
            agent("one", faults={}),
            agent("one", agent_mode="legacy"),
            agent("two", faults={"port-id": "no such MTU"}),
            agent("three", alive=False, faults={}),
            agent("three", alive=False, agent_mode="legacy"),
        ]
    )
    assert [(finding.name, finding.good, finding.note) for finding in findings] == [
        ("network on one", True, False),
        ("network on two", True, True),
        ("network on three", False, False),
    ]
    assert findings[1].text == "port-id: no such MTU"
    assert "`openstack network agent delete three-faults three-agent_mode`" in findings[2].text


def test_unwritable_and_recovering_devices_are_distinguished() -> None:
    """An unwritable device is a failure, and a recovering one is only a note."""
    status = wire.DeviceStatus(1, "d1", 10**9, 10**6, 10**6, 5, 7, 1, writable=True)
    good, failed, recovering = (
        device_finding(device_status, "objectd-1")
        for device_status in (
            status,
            msgspec.structs.replace(status, writable=False),
            msgspec.structs.replace(status, doubt=1),
        )
    )
    assert (good.good, good.note) == (True, False)
    assert not failed.good
    assert "ringstack logs objectd-1" in failed.text
    assert (recovering.good, recovering.note) == (True, True)


def test_process_that_has_not_started_is_not_a_failure() -> None:
    """Some daemons start after the cloud is up. Exited or hung ones are failures."""
    row: dict[str, Any] = {"name": "blockd", "pid": 0, "ready": False, "restarts": 0}
    waiting, exited = process_finding(row), process_finding({**row, "pid": 7, "restarts": 1})
    starting = process_finding({**row, "pid": 7, "starting": True})
    assert (starting.good, starting.note) == (True, True)
    hung = process_finding({**row, "pid": 7, "ready": True, "silent": True})
    assert not hung.good
    assert "kill -9 7" in hung.text
    assert (waiting.good, waiting.note) == (True, True)
    assert (exited.good, exited.text) == (
        False,
        "is not ready; see `ringstack logs blockd`, restarted 1 time",
    )


def test_expiring_certificate_is_reported() -> None:
    """A certificate is a failure from two weeks before it expires."""
    now = dt.datetime(2026, 1, 1, tzinfo=dt.UTC)
    expiry_times = [None, *(now + dt.timedelta(days=days) for days in (100, 13, -1))]
    assert [[finding.good for finding in check_certificate(end, now)] for end in expiry_times] == [
        [],
        [True],
        [False],
        [False],
    ]


def test_ring_with_too_few_partitions_is_reported() -> None:
    devices = rings.devices(1, 9, 1)
    coarse, fine = (build(rings.draft(devices, part_power=power), None).epoch for power in (4, 6))
    assert list(check_partition_count(fine)) == []
    (finding,) = check_partition_count(coarse)
    assert (finding.good, finding.note) == (True, True)
    assert finding.text.startswith("16 partitions are too few for 9 devices: a device holds 5.3")


def test_missing_haproxy_is_a_note_if_load_balancers_are_enabled(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("shutil.which", lambda *_, **__: None)
    (finding,) = check_haproxy(())
    assert (finding.good, finding.note) == (True, True)
    assert "Debian package haproxy" in finding.text
    assert [*check_haproxy(["load-balancer"]), *check_haproxy(["compute"])] == []


def test_missing_ipxe_is_a_note_if_bare_metal_is_enabled(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr("networkd.plan.dhcp.IPXE_DIRECTORY", str(tmp_path))
    (finding,) = check_ipxe(())
    assert (finding.good, finding.note) == (True, True)
    assert "apt-get install ipxe" in finding.text
    assert [*check_ipxe(["baremetal"]), *check_ipxe(["compute"])] == []
    for name in "undionly.kpxe", "snponly.efi":
        (tmp_path / name).touch()
    assert list(check_ipxe(())) == []
