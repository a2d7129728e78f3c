"""The pure rules of automatic evacuation, and of stopping fenced guests."""

from __future__ import annotations

from itertools import product

import pytest

from computed.agent.reconcile import fenced_guests
from computed.contract import DesiredHostState, DesiredServer, Disk, Domain, Observed
from computed.evacuation import decision
from computed.evacuation.decision import Host, Obstacle, Silence
from core.settings.compute import ComputeSettings

DEAD = Host("dead", 60, is_down=True)


def test_only_observed_silence_counts() -> None:
    assert decision.observe(None, 7, 3) == Silence(7, 0)
    assert decision.observe(Silence(7, 30), 7, 3) == Silence(7, 33)
    assert decision.observe(Silence(7, 30), 7, 600) == Silence(7, 30)
    assert decision.observe(Silence(7, 30), 8, 3) == Silence(8, 0)


def test_a_clean_shutdown_extends_the_threshold() -> None:
    def is_overdue(silent_s: int, *, is_shut_down: bool) -> bool:
        host = DEAD._replace(silent_s=silent_s, is_shut_down=is_shut_down)
        return decision.is_overdue(host, ComputeSettings())

    assert [is_overdue(s, is_shut_down=False) for s in (59, 60)] == [False, True]
    assert [is_overdue(s, is_shut_down=True) for s in (899, 900)] == [False, True]


@pytest.mark.parametrize(
    ("down", "up", "is_allowed"),
    [(1, 1, True), (1, 2, True), (2, 1, False), (2, 2, False), (2, 3, True), (3, 3, False)],
)
def test_failure_of_half_the_hosts_stops_evacuation(down: int, up: int, is_allowed: bool) -> None:
    others = [Host(f"down{number}", 20, is_down=True) for number in range(down - 1)]
    others += [Host(f"up{number}", 0, is_down=False) for number in range(up)]
    others += [Host("in maintenance", 999, is_down=True, is_disabled=True)]
    obstacle = decision.host_obstacle(DEAD, [DEAD, *others], ())
    assert obstacle == (None if is_allowed else Obstacle.TOO_MANY_FAILURES)


def test_one_host_is_evacuated_at_a_time() -> None:
    hosts = [DEAD, Host("other", 99, is_down=True), *(Host(n, 0, is_down=False) for n in "abc")]
    assert decision.host_obstacle(DEAD, hosts, [("other", "a")]) == Obstacle.OTHER_EVACUATION
    assert decision.host_obstacle(DEAD, hosts, [("dead", "a")]) is None
    assert decision.host_obstacle(DEAD, hosts, [("other", "dead")]) is None


@pytest.mark.parametrize("node_count", range(1, 7))
def test_only_the_majority_of_a_partition_confirms_a_death(node_count: int) -> None:
    """In every split of the nodes, at most one side can declare a node of the other side dead."""
    for sides in product((0, 1), repeat=node_count):
        confirming = {
            side
            for side, suspect in product(set(sides), range(node_count))
            if not decision.probe_obstacle(
                node_count,
                {str(n): sides[suspect] == side for n in range(node_count) if sides[n] == side},
            )
        }
        majority = {side for side in sides if node_count < 2 * sides.count(side) < 2 * node_count}
        assert confirming == majority


def test_one_witness_that_reaches_the_node_prevents_evacuation() -> None:
    assert decision.probe_obstacle(3, {"a": False, "b": True}) == Obstacle.NODE_REACHABLE


@pytest.mark.parametrize(
    ("fenced", "has_desired_state", "is_stopped"),
    [
        ({"root"}, True, True),
        ({"data"}, True, False),
        ({"root"}, False, False),
        ({"root", "data"}, False, True),
        ({"unrelated"}, True, False),
    ],
)
def test_guest_is_stopped_only_if_its_boot_volume_is_fenced(
    fenced: set[str], has_desired_state: bool, is_stopped: bool
) -> None:
    disks = (Disk("v1", "root", "vda", "root", boot_index=0), Disk("v2", "data", "vdb", "data"))
    server = DesiredServer("s", Domain("s", "instance-1", 64, 1, disks))
    desired = DesiredHostState("", "host", (server,) * has_desired_state)
    observed = {"s": Observed("s", "running", disks=("root", "data"))}
    assert fenced_guests(desired, observed, frozenset(fenced)) == ["s"] * is_stopped
