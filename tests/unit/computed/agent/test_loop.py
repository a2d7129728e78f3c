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
from tests.support.services.agent_harness import AgentHarness
from tests.support.services.compute_harness import IMAGE


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[AgentHarness]:
    harness = AgentHarness(tmp_path)
    yield harness
    harness.close()


def boot_server(harness: AgentHarness) -> str:
    """Create a server that the agent has started and reported, and return its ID."""
    harness.start()
    server = harness.begin()
    harness.wait(2)
    assert (harness.reported_state().power, harness.status(server)) == (RUNNING, "ACTIVE")
    return server


def test_server_is_started_and_deleted(harness: AgentHarness) -> None:
    """The agent creates, reports and removes the server, leaving nothing behind."""
    harness.call("DELETE", f"/servers/{boot_server(harness)}")
    harness.wait(2)
    assert (harness.fake.machines, harness.line.reports[-1].servers) == ({}, ())


def test_command_is_executed_once_across_an_agent_crash(harness: AgentHarness) -> None:
    """A reboot is not repeated after a crash. The API missed the report and still requests it."""
    server = boot_server(harness)
    machine, done = harness.fake.machines[server], harness.reported_state().command_done
    boots = machine.boots
    harness.line.lost = {"POST"}
    harness.start_action(server, "reboot", {"type": "HARD"})
    harness.wait(2)
    assert (machine.boots, harness.status(server)) == (boots + 1, "HARD_REBOOT")
    harness.start()
    harness.wait(2)
    harness.line.lost = set()
    harness.wait(2)
    assert (harness.reported_state().power, harness.reported_state().command_done) == (
        RUNNING,
        done + 1,
    )
    assert (machine.boots, harness.status(server)) == (boots + 1, "ACTIVE")


def test_failure_is_reported_and_retried(harness: AgentHarness) -> None:
    """The reason is reported even if the domain does not exist yet."""
    harness.fake.failing["define"] = Unavailable("NoRoom", "there is no room")
    harness.start()
    harness.begin()
    harness.wait(1)
    assert harness.reported_state().fault == "there is no room"
    del harness.fake.failing["define"]
    harness.wait(3)
    assert (harness.reported_state().power, harness.reported_state().fault) == (RUNNING, "")


def test_agent_removes_nothing_while_the_api_is_unreachable(harness: AgentHarness) -> None:
    """Guests keep running during the outage and are reported afterwards."""
    server = boot_server(harness)
    harness.line.lost = {"GET", "POST"}
    harness.start()
    harness.wait(2 * HEARTBEAT_S)
    assert (harness.fake.machines[server].power, harness.line.reports) == (RUNNING, [])
    harness.line.lost = set()
    harness.wait(2)
    assert harness.reported_state().power == RUNNING


def test_guest_ignoring_shutdown_is_powered_off(harness: AgentHarness) -> None:
    """The power-off happens after the shutdown timeout."""
    harness.images.change(IMAGE, properties={"os_shutdown_timeout": "5"})
    server = boot_server(harness)
    harness.fake.ignores_shutdown.add(server)
    harness.start_action(server, "os-stop")
    harness.wait(4)
    assert harness.fake.machines[server].power == RUNNING
    harness.wait(2)
    assert (harness.fake.machines[server].power, harness.fake.verbs["shutdown"]) == (STOPPED, 1)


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
    harness: AgentHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """libvirt lists no guests while it kills one. A libvirtd that stays hung ends the heartbeat."""
    boot_server(harness)
    monkeypatch.setattr(harness.fake, "observe", asyncio.Event().wait)
    harness.wait(2)
    harness.line.reports.clear()
    harness.wait(4 * HEARTBEAT_S)
    assert len(harness.line.reports) == 4
    harness.wait(OBSERVE_DELAY_S_MAX)
    harness.line.reports.clear()
    harness.wait(2 * HEARTBEAT_S)
    assert harness.line.reports == []
