"""The kernel's own tools take whatever a plan says: rules for nft, files for dnsmasq."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings

from networkd.agent.dnsmasq import configuration
from networkd.agent.netns import tool
from networkd.contract import HostState
from networkd.plan.host_config import HostConfig
from networkd.plan.plan import Plan
from networkd.plan.state import plan
from networkd.plan.step import Rules, transaction
from tests.support.network_lab import install, run
from tests.support.network_states import states

pytestmark = pytest.mark.slow
GROUND = HostConfig("rs-12345678", tunnel_address="192.0.2.1")


@pytest.fixture(scope="module")
def namespace() -> Iterator[str]:
    """An empty network namespace."""
    install()
    name = f"lab-rules-{os.getpid()}"
    run("ip", "netns", "add", name)
    yield name
    run("ip", "netns", "del", name)


def rules_of(wanted: Plan) -> list[str]:
    spaces = (space for space in wanted.spaces.values() if space.tables)
    return [transaction(Rules(space.name, space.tables)) for space in spaces]


@settings(max_examples=40, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(states())
def test_nft_takes_every_ruleset(namespace: str, state: HostState) -> None:
    """Rules of all protocols, ranges, remote groups, pairs, translations: loaded into a real kernel."""
    for text in rules_of(plan(state, GROUND)):
        done = subprocess.run(
            tool(namespace, "nft", "-f", "-"),
            input=text,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, f"{done.stderr}\n{text}"


def nft(namespace: str, *arguments: str, text: str = "") -> str:
    done = subprocess.run(
        tool(namespace, "nft", *arguments),
        input=text,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, f"{done.stderr}\n{text}"
    return done.stdout


def held(namespace: str) -> list[str]:
    """The ruleset, whatever order its parts were made in."""
    listed = nft(namespace, "-s", "list", "ruleset").replace(", ", "\n")
    return sorted(line.strip().rstrip(",") for line in listed.splitlines())


@settings(max_examples=15, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(states(), states())
def test_tables_that_are_changed_are_those_that_would_be_loaded(
    namespace: str, before: HostState, after: HostState
) -> None:
    """In the kernel itself: the host's tables, by difference and as a whole."""
    old, new = (plan(state, GROUND).spaces["rs-12345678"].tables for state in (before, after))
    nft(namespace, "flush", "ruleset")
    nft(namespace, "-f", "-", text=transaction(Rules("", old)))
    nft(namespace, "-f", "-", text=transaction(Rules("", new, known=old)))
    changed = held(namespace)
    nft(namespace, "-f", "-", text=transaction(Rules("", new)))
    assert changed == held(namespace)


@settings(max_examples=20, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(states())
def test_dnsmasq_takes_every_configuration(
    tmp_path_factory: pytest.TempPathFactory, state: HostState
) -> None:
    """DHCP of both versions, stateless and not, advertisements."""
    install()
    directory: Path = tmp_path_factory.mktemp("dnsmasq")
    for service in plan(state, GROUND).services.values():
        for name, text in service.files.items():
            (directory / name).write_text(text)
        (directory / "config").write_text(configuration(service, directory))
        run("dnsmasq", "--test", f"--conf-file={directory / 'config'}")
