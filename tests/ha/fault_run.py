"""A series of machine failures under load, with the checks that follow each failure.

A run collects its violations and continues, so that one long run reports every problem.
"""

from __future__ import annotations

import collections
import contextlib
import itertools
from collections.abc import Callable, Iterator
from typing import NamedTuple

import pytest

from core.errors import Unavailable
from networkd.agent.netns import call_in_namespace
from tests.ha import roles
from tests.ha.load import (
    BUCKET,
    NETWORKS,
    SERVERS,
    Ledger,
    Load,
    Moment,
    Record,
    body_of,
    s3_client,
)
from tests.support.labs.ha_lab import HaLab, Machine, until

RECOVERY_MAX_S = 35.0
FAULT_MIN_S = 30.0  # Long enough for the database's leader lock and all leases to expire.
STEADY_WRITES = 5  # Consecutive successes through a machine after which it counts as serving.
TIMEOUT_S = 120.0
FAULTS: dict[str, tuple[Callable[[Machine], None], Callable[[Machine], None]]] = {
    "kill": (Machine.power_off, Machine.power_on),
    "freeze": (Machine.freeze, Machine.thaw),
    "cut off": (Machine.cut_off, Machine.reconnect),
}


class Row(NamedTuple):
    """The measurements of one fault, in real time."""

    fault: str
    machine: str
    roles: str
    recovery_s: float  # From the fault until both other machines accept writes for good.
    return_gap_s: float  # The longest time without a write while the machine returns.
    rejoin_s: float  # From the repair until the cluster is healthy.
    slowest_s3_s: float
    rejected: int
    acknowledged: int

    def __str__(self) -> str:
        times = "".join(f"{seconds:>12.1f}" for seconds in self[3:7])
        counts = f"{self.rejected:>8}{self.acknowledged:>14}"
        return f"{self.fault:<9}{self.machine:<6}{self.roles:<18}{times}{counts}"


HEADING = (
    f"{'fault':<9}{'node':<6}{'roles':<18}{'recovery s':>12}{'2nd gap s':>12}{'rejoin s':>12}"
    f"{'S3 max s':>12}{'503s':>8}{'acknowledged':>14}"
)


def steady_since(load: Load, start: Moment) -> Moment | None:
    """Return the end of the first write after the last failed one, if enough have followed."""
    writes = [record for record in load.records if record.kind == "network"]
    since = max([start, *(record.began for record in writes if not record.succeeded)])
    ends = sorted(record.ended for record in writes if record.began > since)
    return ends[0] if len(ends) >= STEADY_WRITES else None


def longest_gap(load: Load, start: Moment) -> Moment:
    """Return the longest duration after `start` in which no write succeeded."""
    writes = (record for record in load.records if record.kind == "network" and record.succeeded)
    ends = [start, *sorted(record.ended for record in writes if record.ended > start)]
    return max(itertools.starmap(duration, itertools.pairwise(ends)))


def duration(start: Moment, end: Moment) -> Moment:
    """Return the time between two moments on both clocks."""
    return Moment(end.real_s - start.real_s, end.load_s - start.load_s)


class FaultRun:
    """Faults on a highly available lab that has the resources of `create_load_resources`."""

    def __init__(self, lab: HaLab) -> None:
        self.lab = lab
        self.api = lab.nodes[0].api()
        self.ledger = Ledger()
        self.rows: list[Row] = []
        self.violations: list[str] = []
        self._checked_objects = 0
        self._label = ""

    @contextlib.contextmanager
    def reported(self, capsys: pytest.CaptureFixture[str]) -> Iterator[None]:
        """Show the progress and then all measurements, and assert that there was no violation."""
        with capsys.disabled():
            try:
                yield
            finally:
                print("", HEADING, *self.rows, sep="\n")
        assert self.violations == []

    def _violation(self, text: str) -> None:
        self.violations.append(f"{self._label}: {text}")
        print(self.violations[-1], flush=True)

    @contextlib.contextmanager
    def fault(self, kind: str, victim: Machine) -> Iterator[Machine]:
        """Apply a fault under load, and yield a survivor once the APIs have recovered.

        Afterwards, repair the machine and check the responses and the stored data.
        """
        apply, repair = FAULTS[kind]
        survivors = self.lab.others(victim)
        victim_roles = roles.of(victim)
        self._label = f"fault {len(self.rows) + 1} ({kind} {victim})"
        print(f"{self._label} begins; roles: {victim_roles or 'none'}", flush=True)
        acknowledged = self.ledger.count
        with self._loads(victim if kind == "cut off" else None) as loads:
            apply(victim)
            faulted = Moment.now()
            until(lambda: Moment.now().real_s > faulted.real_s + FAULT_MIN_S, "the fault")
            recovery = duration(faulted, self._wait_for_writes(loads, survivors, faulted))
            self._check_real_client(survivors[len(self.rows) % 2])
            roles.wait_for_takeover(survivors[0], victim)
            if kind == "cut off":
                self._check_commands_are_rejected(victim)
            yield survivors[0]
            repaired = Moment.now()
            repair(victim)
            self._wait_for_writes(loads, self.lab.nodes, repaired)
            roles.wait_until_healthy(victim)
            rejoin = duration(repaired, Moment.now())
        gap = max(longest_gap(loads[machine], repaired) for machine in survivors)
        for name, outage in (("the fault", recovery), ("the repair", gap)):
            if outage.load_s > RECOVERY_MAX_S:
                self._violation(f"no write succeeded for {outage.real_s:.0f} s after {name}")
        records = [record for machine in survivors for record in loads[machine].records]
        self._check_survivors(records)
        self._check_victim(loads[victim].records, kind, faulted, repaired)
        self._check_stored_data(victim)
        s3_s = [duration(r.began, r.ended).real_s for r in records if r.kind == "object"]
        times = (recovery.real_s, gap.real_s, rejoin.real_s, max(s3_s))
        counts = sum(not record.succeeded for record in records), self.ledger.count - acknowledged
        self.rows.append(Row(kind, victim.name, victim_roles, *times, *counts))
        print(f"{HEADING}\n{self.rows[-1]}", flush=True)

    @contextlib.contextmanager
    def _loads(self, isolated: Machine | None) -> Iterator[dict[Machine, Load]]:
        """Run each machine's load. The clients of `isolated` stay on its side of the partition."""
        began = Moment.now()
        loads = {node: Load(self.lab, node, self.ledger, self.api) for node in self.lab.nodes}
        try:
            for machine, load in loads.items():
                network = self.lab.network
                side = network.namespace(machine.number) if machine is isolated else network.hub
                call_in_namespace(side, load.start)
            self._wait_for_writes(loads, self.lab.nodes, began)
            yield loads
        finally:
            for load in loads.values():
                load.stop()
        for load in loads.values():
            load.join()

    @staticmethod
    def _wait_for_writes(
        loads: dict[Machine, Load], machines: list[Machine], start: Moment
    ) -> Moment:
        return max(
            until(lambda m=machine: steady_since(loads[m], start), f"{machine}'s API", TIMEOUT_S)
            for machine in machines
        )

    def _check_real_client(self, survivor: Machine) -> None:
        """Log in and make a change with the `openstack` command, while the machine is down."""
        arguments, known = ["network", "create", "real"], self.ledger.networks.append
        if self.lab.hosts == "fake":
            arguments = ["server", "create", "--flavor", "load", "--image", "load", "--no-network"]
            arguments, known = [*arguments, "--wait", "real"], self.ledger.servers.add
        done = survivor.client("openstack", *arguments, "-f", "value", "-c", "id", check=False)
        if done.returncode:
            self._violation(f"`openstack` failed through {survivor}: {done.stderr}{done.stdout}")
        else:
            known(done.stdout.strip())

    def _check_commands_are_rejected(self, isolated: Machine) -> None:
        with contextlib.suppress(Unavailable):
            isolated.command("node", "token")
            self._violation("the isolated node created a join token")

    def _report(self, problem: str, records: list[Record]) -> None:
        """Report each distinct outcome among some requests once."""
        groups = collections.defaultdict(list)
        for record in records:
            groups[record.kind, record.machine.name, record.outcome.status].append(record)
        for (kind, name, status), group in groups.items():
            example = group[0].outcome.detail[:300]
            self._violation(f"{problem}: {len(group)} x {kind} through {name}: {status} {example}")

    def _check_survivors(self, records: list[Record]) -> None:
        failed = [record for record in records if not record.succeeded]
        self._report("failed", [r for r in failed if r.kind == "object" or not r.is_retryable])

    def _check_victim(
        self, records: list[Record], kind: str, faulted: Moment, repaired: Moment
    ) -> None:
        during = [r for r in records if faulted < r.began and r.ended < repaired]
        self._report("accepted by a failed node", [r for r in during if r.succeeded])
        wrong = [r for r in records if not (r.succeeded or r.is_retryable)]
        if kind == "cut off":
            assert {"network", "object"} <= {record.kind for record in during}
        else:  # The clients of a stopped machine get no response.
            wrong = [record for record in wrong if record.outcome.status]
        # S3 clients retry a 503 without the header.
        wrong = [r for r in wrong if (r.kind, r.outcome.status) != ("object", 503)]
        self._report("wrong error", wrong)

    def _check_stored_data(self, machine: Machine) -> None:
        """Read every acknowledged change back through the machine that has returned."""
        api, ledger = self.api.at(machine), self.ledger
        listed, query = set(), "?fields=id&limit=1000"
        while page := api.call("GET", NETWORKS + query)["networks"]:
            listed |= {network["id"] for network in page}
            query = f"?fields=id&limit=1000&marker={page[-1]['id']}"
        if lost := set(ledger.networks) - listed | ledger.deleted_networks & listed:
            self._violation(f"acknowledged changes of networks were lost: {sorted(lost)}")
        s3 = s3_client(self.lab, machine)
        for key in ledger.objects[self._checked_objects :]:
            assert s3.get_object(Bucket=BUCKET, Key=key)["Body"].read() == body_of(key)
        self._checked_objects = len(ledger.objects)
        if self.lab.hosts == "fake":
            self._check_and_delete_servers(machine)

    def _check_and_delete_servers(self, machine: Machine) -> None:
        api = self.api.at(machine)

        def listing(query: str = "") -> list[dict[str, str]]:
            return api.call("GET", f"{SERVERS}/detail{query}")["servers"]

        until(lambda: not listing("?status=BUILD"), "the builds", TIMEOUT_S)
        servers = listing()
        if lost := self.ledger.servers - {server["id"] for server in servers}:
            self._violation(f"accepted servers were lost: {sorted(lost)}")
        for server in servers:
            if server["status"] != "ACTIVE":
                self._violation(f"server {server['id']}: {server['status']} {server.get('fault')}")
            api.call("DELETE", f"{SERVERS}/{server['id']}")
        self.ledger.servers.clear()
        until(lambda: not listing(), "the deletion of the servers", TIMEOUT_S)
