"""The real nft and dnsmasq accept the rules and files of every generated plan."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings

from networkd.agent.dnsmasq import configuration
from networkd.agent.netns import command_in_namespace
from networkd.contract import HostState
from networkd.plan.host_config import HostConfig
from networkd.plan.plan import Plan
from networkd.plan.state import plan
from networkd.plan.step import Rules, transaction
from tests.support.labs.network_lab import install, run
from tests.support.network_states import states

pytestmark = pytest.mark.slow
HOST_CONFIG = HostConfig("rs-12345678", tunnel_address="192.0.2.1")


@pytest.fixture(scope="module")
def namespace() -> Iterator[str]:
    """Provide an empty network namespace."""
    install()
    name = f"lab-rules-{os.getpid()}"
    run("ip", "netns", "add", name)
    yield name
    run("ip", "netns", "del", name)


def rules_of(host_plan: Plan) -> list[str]:
    spaces = (space for space in host_plan.spaces.values() if space.tables)
    return [transaction(Rules(space.name, space.tables)) for space in spaces]


@settings(max_examples=40, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(states())
def test_nft_accepts_every_ruleset(namespace: str, state: HostState) -> None:
    """Rules with all protocols, ranges, remote groups, pairs and NAT load into the kernel."""
    for text in rules_of(plan(state, HOST_CONFIG)):
        result = subprocess.run(
            command_in_namespace(namespace, "nft", "-f", "-"),
            input=text,
            capture_output=True,
            text=True,
            check=False,
        )
        assert result.returncode == 0, f"{result.stderr}\n{text}"


def nft(namespace: str, *arguments: str, text: str = "") -> str:
    result = subprocess.run(
        command_in_namespace(namespace, "nft", *arguments),
        input=text,
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, f"{result.stderr}\n{text}"
    return result.stdout


def loaded_ruleset(namespace: str) -> list[str]:
    """Return the kernel's ruleset as sorted lines, independent of creation order."""
    listed = nft(namespace, "-s", "list", "ruleset").replace(", ", "\n")
    return sorted(line.strip().rstrip(",") for line in listed.splitlines())


@settings(max_examples=15, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(states(), states())
def test_incremental_update_equals_a_full_reload(
    namespace: str, before: HostState, after: HostState
) -> None:
    """The host's tables are compared in the kernel after a diff and after a full load."""
    old, new = (plan(state, HOST_CONFIG).spaces["rs-12345678"].tables for state in (before, after))
    nft(namespace, "flush", "ruleset")
    nft(namespace, "-f", "-", text=transaction(Rules("", old)))
    nft(namespace, "-f", "-", text=transaction(Rules("", new, known=old)))
    changed = loaded_ruleset(namespace)
    nft(namespace, "-f", "-", text=transaction(Rules("", new)))
    assert changed == loaded_ruleset(namespace)


@settings(max_examples=20, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(states())
def test_dnsmasq_accepts_every_configuration(
    tmp_path_factory: pytest.TempPathFactory, state: HostState
) -> None:
    """This covers DHCPv4, stateful and stateless DHCPv6, and router advertisements."""
    install()
    directory: Path = tmp_path_factory.mktemp("dnsmasq")
    for service in plan(state, HOST_CONFIG).services.values():
        for name, text in service.files.items():
            (directory / name).write_text(text)
        (directory / "config").write_text(configuration(service, directory))
        run("dnsmasq", "--test", f"--conf-file={directory / 'config'}")
