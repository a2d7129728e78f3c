"""Helpers for live migration tests on the compute harness."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from typing import Any

from computed.contract import RUNNING
from computed.tables import provider
from tests.support.services.block_harness import MemoryExports, MemoryNodes
from tests.support.services.compute_harness import ComputeHarness
from tests.support.services.identity_harness import Reply


class MigrationHarness:
    """A server on `host1` of a harness whose hosts each have a block daemon."""

    def __init__(self, harness: ComputeHarness, **attributes: Any) -> None:
        self.harness = harness
        nodes = harness.volumes.service.nodes
        assert isinstance(nodes, MemoryNodes)
        self.exports: dict[str, MemoryExports] = {name: nodes.add(name) for name in harness.fakes}
        self.server_id = harness.boot(who="admin", host="host1", **attributes)["id"]
        self.path = f"/servers/{self.server_id}"

    def start(self, version: str = "2.96", **arguments: Any) -> Reply:
        """Request a live migration without running it."""
        body = {"os-migrateLive": {"host": None, "block_migration": "auto", **arguments}}
        return self.harness.admin("POST", f"{self.path}/action", body, version=version)

    def record(self) -> dict[str, Any]:
        """Return the newest entry of `os-migrations`."""
        return dict(self.harness.admin("GET", "/os-migrations").body["migrations"][0])

    def running_on(self) -> list[str]:
        """Return the hosts on which the guest is running."""
        return [
            name
            for name, fake in self.harness.fakes.items()
            if self.server_id in fake.machines and fake.machines[self.server_id].power == RUNNING
        ]

    def set_down(self, host: str, *, down: bool = True) -> None:
        """Stop or restart a host's agent, and mark the host accordingly."""
        harness = self.harness
        harness.apis[host].down = down
        harness.restart_agent(host)
        [service] = harness.admin("GET", f"/os-services?host={host}").body["services"]
        harness.admin("PUT", f"/os-services/{service['id']}", {"forced_down": down})

    def run_until(self, condition: Callable[[], bool]) -> None:
        """Run the worker and the hosts that are up until a condition holds."""
        with self._running():
            self.harness.wait_for(condition)
        self.harness.restart_workers()

    @contextlib.contextmanager
    def _running(self) -> Iterator[None]:
        harness = self.harness

        async def begin() -> list[asyncio.Task[None]]:
            agents = [
                agent for name, agent in harness.agents.items() if not harness.apis[name].down
            ]
            loops = [harness.worker.run_forever(), *(agent.run_forever() for agent in agents)]
            return [asyncio.create_task(loop) for loop in loops]

        tasks = harness.run(begin())
        try:
            yield
        finally:
            harness.run(harness._stop(tasks))

    def start_endless(self) -> str:
        """Start a migration that does not converge, and return its path once it shows progress."""
        self.harness.fakes["host1"].migrator.never_converges = True
        assert self.start(host="host2").status == 202
        path = f"{self.path}/migrations/{self.record()['id']}"
        self.run_until(
            lambda: self.harness.admin("GET", path).body["migration"]["memory_total_bytes"]
        )
        return path

    def check_only_on(self, host: str, *, boots: int = 1) -> None:
        """Assert that the guest, its ports, its volumes and its allocation are only on `host`."""
        harness = self.harness
        harness.run_until_idle()
        live = {name: fake for name, fake in harness.fakes.items() if not harness.apis[name].down}
        self.run_until(
            lambda: (
                [name for name, fake in live.items() if self.server_id in fake.machines] == [host]
                and self.running_on() == [host]
            )
        )
        server = harness.show(self.server_id)
        assert (server["status"], server["OS-EXT-SRV-ATTR:host"]) == ("ACTIVE", host)
        assert harness.fakes[host].machines[self.server_id].boots == boots
        ports = harness.admin("GET", "/ports", prefix="/network/v2.0").body["ports"]
        guest_ports = [port for port in ports if port["device_id"] == self.server_id]
        assert {port["binding:host_id"] for port in guest_ports} == {host}
        assert {row["consumer_id"] for row in harness.volumes.rows(provider.allocation)} == {
            self.server_id
        }
        hypervisors = harness.admin("GET", "/os-hypervisors/detail", version="2.80").body
        used = [
            row["hypervisor_hostname"] for row in hypervisors["hypervisors"] if row["vcpus_used"]
        ]
        assert used == [host]
        for name in live:
            assert not self.exports[name].relays
            assert bool(self.exports[name].open_exports) == (name == host)
