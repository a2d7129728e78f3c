"""The rules of automatic evacuation: when a host is dead, and which servers move. Pure.

The rules prevent needless restarts. They are not needed for data safety, because an evacuation
fences the server's volumes even if the host is still running.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from enum import StrEnum
from typing import NamedTuple

from computed import states
from computed.contract import RUNNING
from core.settings.compute import ComputeSettings

OPT_IN_KEY = "HA_Enabled"  # The metadata key of OpenStack Masakari.
TRUE_VALUES = frozenset({"1", "t", "true", "on", "y", "yes"})  # As in oslo.utils.
OBSERVATION_GAP_S = 10.0  # A longer gap between two observations is an outage of the observer.


class Obstacle(StrEnum):
    """The reason why a server on a silent host is not being evacuated."""

    HOST_DISABLED = "host_disabled"
    TOO_MANY_FAILURES = "too_many_failures"
    OTHER_EVACUATION = "other_evacuation"
    NODE_REACHABLE = "node_reachable"
    NO_MAJORITY = "no_majority"
    SERVER_BUSY = "server_busy"
    SERVER_STATE = "server_state"
    NO_VALID_HOST = "no_valid_host"


class Silence(NamedTuple):
    """The seconds for which one API process has observed the same heartbeat of a host."""

    heartbeat_us: int
    observed_s: float


class Host(NamedTuple):
    """The health of a compute host.

    Attributes:
        silent_s: The seconds without a heartbeat, excluding outages of the control plane.
        is_down: The compute service shows the host as down, which takes only 15 seconds.
        is_shut_down: The host announced a clean shutdown after its last heartbeat.
    """

    name: str
    silent_s: float
    is_down: bool
    is_disabled: bool = False
    is_shut_down: bool = False


def observe(previous: Silence | None, heartbeat_us: int, elapsed_s: float) -> Silence:
    """Return a host's silence after an observation, `elapsed_s` seconds after the previous one.

    Only observed time counts. A restart or pause of the API process, a database outage and a clock
    step therefore never make a host look dead.
    """
    if previous is None or previous.heartbeat_us != heartbeat_us:
        return Silence(heartbeat_us, 0.0)
    if elapsed_s > OBSERVATION_GAP_S:
        return previous
    return Silence(heartbeat_us, previous.observed_s + elapsed_s)


def is_overdue(host: Host, settings: ComputeSettings) -> bool:
    """Return True if a host has been silent for long enough to count as dead."""
    shutdown_wait_s = settings.evacuate_after_shutdown_s if host.is_shut_down else 0
    return host.silent_s >= max(settings.evacuate_after_s, shutdown_wait_s)


def host_obstacle(
    host: Host, hosts: Sequence[Host], evacuations: Collection[tuple[str, str]]
) -> Obstacle | None:
    """Return the reason not to evacuate an overdue host, or None.

    `hosts` includes `host`. `evacuations` holds the source and target of each running evacuation.
    """
    if host.is_disabled:
        return Obstacle.HOST_DISABLED
    enabled = [other for other in hosts if not other.is_disabled]
    down_count = sum(other.is_down for other in enabled)
    # The failure of many hosts usually has a common cause, and would overload the others.
    if down_count > 1 and 2 * down_count >= len(enabled):
        return Obstacle.TOO_MANY_FAILURES
    # An evacuation to a host that has failed too cannot finish, so it must not block the others.
    up_names = {other.name for other in hosts if not other.is_down}
    if any(source != host.name and target in up_names for source, target in evacuations):
        return Obstacle.OTHER_EVACUATION
    return None


def probe_obstacle(node_count: int, reaches: Mapping[str, bool]) -> Obstacle | None:
    """Return the reason why a probe does not confirm a node's death, or None.

    `reaches` has an entry for each node that responded, which is True if it reached the suspect.
    """
    if any(reaches.values()):
        return Obstacle.NODE_REACHABLE
    return None if 2 * len(reaches) > node_count else Obstacle.NO_MAJORITY


def has_opted_in(metadata: Mapping[str, str]) -> bool:
    """Return True if a server's metadata requests automatic evacuation."""
    return metadata.get(OPT_IN_KEY, "").strip().lower() in TRUE_VALUES


def server_obstacle(vm_state: str, task_state: str | None) -> Obstacle | None:
    """Return the reason why a server cannot be evacuated now, or None."""
    if task_state:
        return Obstacle.SERVER_BUSY
    return None if vm_state in states.ACTIONS["evacuate"].states else Obstacle.SERVER_STATE


def starts_on_target(vm_state: str, power: str) -> bool:
    """Return True if a server with the desired power state `power` boots after its evacuation.

    A paused or suspended server loses its memory with the host, and arrives stopped.
    """
    return vm_state in {states.ACTIVE, states.ERROR} and power == RUNNING
