"""The roles and the health of a highly available lab, read without starting a command."""

from __future__ import annotations

import asyncio

from core.real import RealEnv
from core.rpc.mtls import Trust
from ringstack.noded.database_cluster import packages
from ringstack.noded.database_cluster.health import query_health
from ringstack.noded.database_cluster.verdict import HEALTHY, Health
from tests.support import tool_install
from tests.support.labs.ha_lab import HaLab, Machine, until

TIMEOUT_S = 180.0


def install_packages() -> None:
    """Install the database cluster's programs. Call this outside the lab, which has no network."""
    with tool_install.install_lock():
        packages.install(print, is_controller=True)


def health(machine: Machine) -> Health:
    """Return the database cluster's health as seen from a machine."""
    report = asyncio.run(query_health(RealEnv(), machine.installation))
    assert report is not None
    return report


def primary_name(machine: Machine) -> str:
    """Return the name of the primary node according to a machine."""
    return Trust(machine.installation.identity).membership().keeper


def holder(lab: HaLab, role: str) -> Machine:
    """Return the machine with the role "database" or "primary", or with the name `role`."""
    first = lab.nodes[0]
    names = {"database": health(first).database_primary, "primary": primary_name(first)}
    return lab.machine(names.get(role, role))


def of(machine: Machine) -> str:
    """Return a machine's roles, separated by commas."""
    names = {"database": health(machine).database_primary, "primary": primary_name(machine)}
    return ",".join(role for role, name in names.items() if name == machine.name)


def wait_for_takeover(survivor: Machine, failed: Machine) -> None:
    """Wait until a failed machine is not the primary node."""
    until(lambda: primary_name(survivor) != failed.name, "the takeover", TIMEOUT_S)


def wait_until_healthy(machine: Machine) -> None:
    """Wait until any controller may fail."""
    until(lambda: health(machine).verdict == HEALTHY, "the database cluster's recovery", TIMEOUT_S)
