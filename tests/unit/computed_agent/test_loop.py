"""Tests of the host agent's reconcile loop, using an in-memory hypervisor."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from computed.agent.loop import HEARTBEAT_S, OBSERVE_DELAY_S_MAX, CommandLog
from computed.contract import RUNNING, STOPPED
from core.errors import Unavailable
from tests.support.agent_harness import AgentHarness
from tests.support.compute_harness import IMAGE


@pytest.fixture
def site(tmp_path: Path) -> Iterator[AgentHarness]:
    site = AgentHarness(tmp_path)
    yield site
    site.close()


def boot_server(site: AgentHarness) -> str:
    """Create a server that the agent has started and reported, and return its ID."""
    site.start()
    server = site.begin()
    site.wait(2)
    assert (site.told().power, site.status(server)) == (RUNNING, "ACTIVE")
    return server


def test_server_is_started_and_deleted(site: AgentHarness) -> None:
    """The agent creates, reports and removes the server, leaving nothing behind."""
    site.call("DELETE", f"/servers/{boot_server(site)}")
    site.wait(2)
    assert (site.fake.machines, site.line.reports[-1].servers) == ({}, ())


def test_command_is_executed_once_across_an_agent_crash(site: AgentHarness) -> None:
    """A reboot is not repeated after a crash. The API missed the report and still requests it."""
    server = boot_server(site)
    machine, done = site.fake.machines[server], site.told().command_done
    boots = machine.boots
    site.line.lost = {"POST"}
    site.start_action(server, "reboot", {"type": "HARD"})
    site.wait(2)
    assert (machine.boots, site.status(server)) == (boots + 1, "HARD_REBOOT")
    site.start()
    site.wait(2)
    site.line.lost = set()
    site.wait(2)
    assert (site.told().power, site.told().command_done) == (RUNNING, done + 1)
    assert (machine.boots, site.status(server)) == (boots + 1, "ACTIVE")


def test_failure_is_reported_and_retried(site: AgentHarness) -> None:
    """The reason is reported even if the domain does not exist yet."""
    site.fake.failing["define"] = Unavailable("NoRoom", "there is no room")
    site.start()
    site.begin()
    site.wait(1)
    assert site.told().fault == "there is no room"
    del site.fake.failing["define"]
    site.wait(3)
    assert (site.told().power, site.told().fault) == (RUNNING, "")


def test_agent_removes_nothing_while_the_api_is_unreachable(site: AgentHarness) -> None:
    """Guests keep running during the outage and are reported afterwards."""
    server = boot_server(site)
    site.line.lost = {"GET", "POST"}
    site.start()
    site.wait(2 * HEARTBEAT_S)
    assert (site.fake.machines[server].power, site.line.reports) == (RUNNING, [])
    site.line.lost = set()
    site.wait(2)
    assert site.told().power == RUNNING


def test_guest_ignoring_shutdown_is_powered_off(site: AgentHarness) -> None:
    """The power-off happens after the shutdown timeout."""
    site.images.change(IMAGE, properties={"os_shutdown_timeout": "5"})
    server = boot_server(site)
    site.fake.ignores_shutdown.add(server)
    site.start_action(server, "os-stop")
    site.wait(4)
    assert site.fake.machines[server].power == RUNNING
    site.wait(2)
    assert (site.fake.machines[server].power, site.fake.verbs["shutdown"]) == (STOPPED, 1)


def test_commands_of_deleted_servers_are_purged(tmp_path: Path) -> None:
    """This keeps the commands file from growing forever."""
    commands = CommandLog(tmp_path / "orders.json")
    commands.record_completed("a", 3)
    commands.record_completed("b", 1)
    commands.record_completed("a", 2)
    assert CommandLog(tmp_path / "orders.json").done == {"a": 3, "b": 1}
    commands.retain_only({"b"})
    assert msgspec.json.decode((tmp_path / "orders.json").read_bytes()) == {"b": 1}


def test_heartbeat_continues_for_a_while_if_observation_blocks(
    site: AgentHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """libvirt lists no guests while it kills one. A libvirtd that stays hung ends the heartbeat."""
    boot_server(site)
    monkeypatch.setattr(site.fake, "observe", asyncio.Event().wait)
    site.wait(2)
    site.line.reports.clear()
    site.wait(4 * HEARTBEAT_S)
    assert len(site.line.reports) == 4
    site.wait(OBSERVE_DELAY_S_MAX)
    site.line.reports.clear()
    site.wait(2 * HEARTBEAT_S)
    assert site.line.reports == []
