"""An agent between what the Compute API wants and what there is, with a hypervisor in memory."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from computed.agent.loop import HEARTBEAT_S, Orders
from computed.contract import RUNNING, STOPPED
from core.errors import Unavailable
from tests.support.agent_harness import AgentSite
from tests.support.compute_harness import IMAGE


@pytest.fixture
def site(tmp_path: Path) -> Iterator[AgentSite]:
    site = AgentSite(tmp_path)
    yield site
    site.close()


def running(site: AgentSite) -> str:
    """A server that the agent has made and told of."""
    site.start()
    server = site.begin()
    site.wait(2)
    assert (site.told().power, site.status(server)) == (RUNNING, "ACTIVE")
    return server


def test_a_wanted_server_runs_and_goes(site: AgentSite) -> None:
    """Made, reported, removed; nothing is left."""
    site.call("DELETE", f"/servers/{running(site)}")
    site.wait(2)
    assert (site.fake.machines, site.line.reports[-1].servers) == ({}, ())


def test_an_order_is_carried_out_once_whatever_dies(site: AgentSite) -> None:
    """A reboot before a crash of the agent is not done again after it, though the API has not heard of it and still asks."""
    server = running(site)
    machine, done = site.fake.machines[server], site.told().order_done
    boots = machine.boots
    site.line.lost = {"POST"}
    site.ask(server, "reboot", {"type": "HARD"})
    site.wait(2)
    assert (machine.boots, site.status(server)) == (boots + 1, "HARD_REBOOT")
    site.start()
    site.wait(2)
    site.line.lost = set()
    site.wait(2)
    assert (site.told().power, site.told().order_done) == (RUNNING, done + 1)
    assert (machine.boots, site.status(server)) == (boots + 1, "ACTIVE")


def test_what_fails_is_told_and_tried_again(site: AgentSite) -> None:
    """With its reason, also for a machine that does not exist yet; then it works."""
    site.fake.failing["define"] = Unavailable("NoRoom", "there is no room")
    site.start()
    site.begin()
    site.wait(1)
    assert site.told().fault == "there is no room"
    del site.fake.failing["define"]
    site.wait(3)
    assert (site.told().power, site.told().fault) == (RUNNING, "")


def test_an_agent_that_hears_nothing_removes_nothing(site: AgentSite) -> None:
    """Guests run on while the API is away, and are told of when it is back."""
    server = running(site)
    site.line.lost = {"GET", "POST"}
    site.start()
    site.wait(2 * HEARTBEAT_S)
    assert (site.fake.machines[server].power, site.line.reports) == (RUNNING, [])
    site.line.lost = set()
    site.wait(2)
    assert site.told().power == RUNNING


def test_a_guest_that_does_not_obey_is_powered_off(site: AgentSite) -> None:
    """Once its time is over."""
    site.images.change(IMAGE, properties={"os_shutdown_timeout": "5"})
    server = running(site)
    site.fake.deaf.add(server)
    site.ask(server, "os-stop")
    site.wait(4)
    assert site.fake.machines[server].power == RUNNING
    site.wait(2)
    assert (site.fake.machines[server].power, site.fake.verbs["shutdown"]) == (STOPPED, 1)


def test_orders_of_servers_that_have_gone_are_forgotten(tmp_path: Path) -> None:
    """The file does not grow for ever."""
    orders = Orders(tmp_path / "orders.json")
    orders.carry_out("a", 3)
    orders.carry_out("b", 1)
    orders.carry_out("a", 2)
    assert Orders(tmp_path / "orders.json").done == {"a": 3, "b": 1}
    orders.forget_others({"b"})
    assert msgspec.json.decode((tmp_path / "orders.json").read_bytes()) == {"b": 1}
