"""What `ringstack doctor` says of processes, hosts, devices and certificates."""

from __future__ import annotations

import datetime as dt
from typing import Any

import msgspec

from apid.operate.health_checks import certificate, device_finding, faults_of, process_finding
from objectd import wire


def agent(host: str, *, alive: bool = True, **settings: Any) -> dict[str, Any]:
    return {
        "id": f"{host}-{next(iter(settings))}",
        "host": host,
        "alive": alive,
        "configurations": settings,
    }


def test_faults_are_told_once_for_each_host() -> None:
    """A silent host is bad; a thing that cannot be made is noted with its id and the reason."""
    found = faults_of(
        [
            agent("one", faults={}),
            agent("one", agent_mode="legacy"),
            agent("two", faults={"port-id": "no such MTU"}),
            agent("three", alive=False, faults={}),
            agent("three", alive=False, agent_mode="legacy"),
        ]
    )
    assert [(one.name, one.good, one.note) for one in found] == [
        ("network on one", True, False),
        ("network on two", True, True),
        ("network on three", False, False),
    ]
    assert found[1].text == "port-id: no such MTU"
    assert "`openstack network agent delete three-faults three-agent_mode`" in found[2].text


def test_a_device_that_takes_nothing_or_learns_again_is_told_apart() -> None:
    """The one is bad, the other is on its way to be well."""
    status = wire.DeviceStatus(1, "d1", 10**9, 10**6, 10**6, 5, 7, 1, writable=True)
    good, failed, learning = (
        device_finding(one, "objectd-1")
        for one in (
            status,
            msgspec.structs.replace(status, writable=False),
            msgspec.structs.replace(status, doubt=1),
        )
    )
    assert (good.good, good.note) == (True, False)
    assert not failed.good
    assert "ringstack logs objectd-1" in failed.text
    assert (learning.good, learning.note) == (True, True)


def test_a_process_that_has_not_begun_is_no_fault() -> None:
    """Some start when the cloud serves already; one that has gone is told, with where to look."""
    row: dict[str, Any] = {"name": "blockd", "pid": 0, "ready": False, "restarts": 0}
    waiting, gone = process_finding(row), process_finding({**row, "pid": 7, "restarts": 1})
    starting = process_finding({**row, "pid": 7, "starting": True})
    assert (starting.good, starting.note) == (True, True)
    hung = process_finding({**row, "pid": 7, "ready": True, "silent": True})
    assert not hung.good
    assert "kill -9 7" in hung.text
    assert (waiting.good, waiting.note) == (True, True)
    assert (gone.good, gone.text) == (
        False,
        "is not ready; see `ringstack logs blockd`, restarted 1 time",
    )


def test_a_certificate_that_ends_soon_is_told() -> None:
    """Two weeks before, and after."""
    now = dt.datetime(2026, 1, 1, tzinfo=dt.UTC)
    ends = [None, *(now + dt.timedelta(days=days) for days in (100, 13, -1))]
    assert [[one.good for one in certificate(end, now)] for end in ends] == [
        [],
        [True],
        [False],
        [False],
    ]
