"""Helpers for live migration tests on the compute harness."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from typing import Any

from computed.contract import RUNNING
from computed.tables import provider
from tests.support.block_harness import MemoryExports, MemoryNodes
from tests.support.compute_harness import ComputeHarness
from tests.support.identity_harness import Reply


class MigrationSite:
    """A server on `host1` of a harness whose hosts each have a block daemon."""

    def __init__(self, site: ComputeHarness, **attributes: Any) -> None:
        self.site = site
        nodes = site.volumes.service.nodes
        assert isinstance(nodes, MemoryNodes)
        self.exports: dict[str, MemoryExports] = {name: nodes.add(name) for name in site.fakes}
        self.server_id = site.boot(who="admin", host="host1", **attributes)["id"]
        self.path = f"/servers/{self.server_id}"

    def start(self, version: str = "2.96", **arguments: Any) -> Reply:
        """Request a live migration without running it."""
        body = {"os-migrateLive": {"host": None, "block_migration": "auto", **arguments}}
        return self.site.admin("POST", f"{self.path}/action", body, version=version)

    def record(self) -> dict[str, Any]:
        """Return the newest entry of `os-migrations`."""
        return dict(self.site.admin("GET", "/os-migrations").body["migrations"][0])

    def running_on(self) -> list[str]:
        """Return the hosts on which the guest is running."""
        return [
            name
            for name, fake in self.site.fakes.items()
            if self.server_id in fake.machines and fake.machines[self.server_id].power == RUNNING
        ]

    def set_down(self, host: str, *, down: bool = True) -> None:
        """Stop or restart a host's agent, and mark the host accordingly."""
        site = self.site
        site.apis[host].down = down
        site.restart_agent(host)
        [service] = site.admin("GET", f"/os-services?host={host}").body["services"]
        site.admin("PUT", f"/os-services/{service['id']}", {"forced_down": down})

    def run_until(self, condition: Callable[[], bool]) -> None:
        """Run the worker and the hosts that are up until a condition holds."""
        with self._running():
            self.site.wait_for(condition)
        self.site.restart_workers()

    @contextlib.contextmanager
    def _running(self) -> Iterator[None]:
        site = self.site

        async def begin() -> list[asyncio.Task[None]]:
            agents = [agent for name, agent in site.agents.items() if not site.apis[name].down]
            return [asyncio.create_task(part.run_forever()) for part in (site.worker, *agents)]

        tasks = site.run(begin())
        try:
            yield
        finally:
            site.run(site._stop(tasks))

    def start_endless(self) -> str:
        """Start a migration that does not converge, and return its path once it shows progress."""
        self.site.fakes["host1"].migrator.never_converges = True
        assert self.start(host="host2").status == 202
        path = f"{self.path}/migrations/{self.record()['id']}"
        self.run_until(lambda: self.site.admin("GET", path).body["migration"]["memory_total_bytes"])
        return path

    def check_only_on(self, host: str, *, boots: int = 1) -> None:
        """Assert that the guest, its ports, its volumes and its allocation are only on `host`."""
        site = self.site
        site.run_until_idle()
        live = {name: fake for name, fake in site.fakes.items() if not site.apis[name].down}
        self.run_until(
            lambda: (
                [name for name, fake in live.items() if self.server_id in fake.machines] == [host]
                and self.running_on() == [host]
            )
        )
        server = site.show(self.server_id)
        assert (server["status"], server["OS-EXT-SRV-ATTR:host"]) == ("ACTIVE", host)
        assert site.fakes[host].machines[self.server_id].boots == boots
        ports = site.admin("GET", "/ports", prefix="/network/v2.0").body["ports"]
        guest_ports = [port for port in ports if port["device_id"] == self.server_id]
        assert {port["binding:host_id"] for port in guest_ports} == {host}
        assert {row["consumer_id"] for row in site.volumes.rows(provider.allocation)} == {
            self.server_id
        }
        hypervisors = site.admin("GET", "/os-hypervisors/detail", version="2.80").body
        used = [
            row["hypervisor_hostname"] for row in hypervisors["hypervisors"] if row["vcpus_used"]
        ]
        assert used == [host]
        for name in live:
            assert not self.exports[name].relays
            assert bool(self.exports[name].open_exports) == (name == host)
