"""The transactions that move a job run from its submission to the end of its cleanup."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import msgspec

from authd.accounts import members
from core.errors import NotFound
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from ringstack.services.managed_guests.agent import spark_state
from ringstack.services.managed_guests.contract import GuestImage, GuestRequest, Ingress
from ringstack.services.spark import capacity, decisions, roles
from ringstack.services.spark.service import Service
from ringstack.services.spark.tables import RunRow, application, job_run

NETWORK_API = "/network/v2.0"
CIDR = "10.254.0.0/24"  # Each run's network is isolated, so all of them use one range.


def secret_name(run_id: str) -> str:
    """Return the name under which the vault seals a run's secret."""
    return f"spark job run {run_id}"


async def cancel(db: Connection, run: RunRow, details: str, now_us: int) -> None:
    """Cancel a run, unless its outcome is already decided."""
    if not run["outcome"]:
        changes: Partial[RunRow] = {
            "state": "CANCELLING",
            "outcome": "CANCELLED",
            "details": details,
            "deadline_us": now_us + decisions.STOP_US,
            "updated_us": now_us,
        }
        await rows.update(db, job_run, run["id"], changes)


@dataclass(frozen=True)
class Transaction:
    """One step of a run in a shared transaction. Each `Action` has a method of the same name."""

    service: Service
    db: Connection
    facts: decisions.Facts
    step: decisions.Step

    @property
    def run(self) -> RunRow:
        """The run's row before the step."""
        return self.facts.run

    async def apply(self) -> None:
        """Perform the step."""
        handlers: dict[decisions.Action, Callable[[], Awaitable[None]]] = {
            "wait": self.wait,
            "admit": self.admit,
            "launch": self.launch,
            "mark_running": self.mark_running,
            "renew": self.renew,
            "conclude": self.conclude,
            "stop": self.stop,
            "release": self.release,
            "abort_uploads": self.abort_uploads,
            "publish": self.publish,
            "finish": self.finish,
        }
        await handlers[self.step.action]()

    async def wait(self) -> None:
        """Record why the run stays in the queue."""
        await self._update({"state": "PENDING", "details": self.step.details})

    async def admit(self) -> None:
        """Claim the run's share of the quota, and create its network."""
        guests, now_us, name = self.service.guests, self.facts.now_us, f"spark-{self.run['id']}"
        network = {"network": {"name": name}}
        reply = await guests.request(self.db, "POST", f"{NETWORK_API}/networks", network)
        network_id = reply["network"]["id"]
        subnet = {"name": name, "network_id": network_id, "ip_version": 4, "cidr": CIDR}
        await guests.request(self.db, "POST", f"{NETWORK_API}/subnets", {"subnet": subnet})
        await self._update(
            {
                "phase": "running",
                "state": "SCHEDULED",
                "details": "",
                "network_id": network_id,
                "started_us": now_us,
                "deadline_us": now_us + decisions.START_US,
                "renew_us": now_us + roles.RENEW_AFTER_US,
            }
        )

    async def launch(self) -> None:
        """Create the next guest. The driver's guest is the first."""
        run, number = self.run, self.run["launched_count"]
        servers = run["plan"]["servers"]
        request = GuestRequest(
            id=servers[number]["guest_id"],
            project_id=run["project_id"],
            name=f"spark-{run['id']}-{f'executor-{number}' if number else 'driver'}",
            image=msgspec.convert(run["plan"]["image"], GuestImage),
            flavor_id=servers[number]["flavor_id"],
            network_id=run["network_id"],
            desired=dict(self._desired(number, self._master_address())),
            ingress=[Ingress(CIDR, spark_state.PORT_MIN, spark_state.PORT_MAX)]
            if len(servers) > 1
            else [],
        )
        guest = await self.service.guests.create(self.db, request)
        if number == 0 and len(servers) > 1:
            desired = self._desired(0, guest.addresses[0])
            await self.service.guests.set_desired(self.db, guest.id, dict(desired))
        await self._update({"launched_count": number + 1})

    async def mark_running(self) -> None:
        """Record that the driver has started."""
        await self._update({"state": "RUNNING"})

    async def renew(self) -> None:
        """Send new keys to the guests."""
        await self._send_desired()
        await self._update({"renew_us": self.facts.now_us + roles.RENEW_AFTER_US})

    async def conclude(self) -> None:
        """Record the run's outcome."""
        outcome, details = self.step.outcome, self.step.details
        state = "CANCELLING" if outcome == "CANCELLED" else self.run["state"]
        deadline_us = self.facts.now_us + decisions.STOP_US
        await self._update(
            {"state": state, "outcome": outcome, "details": details, "deadline_us": deadline_us}
        )

    async def stop(self) -> None:
        """Let the guests end their processes and upload their logs."""
        await self._send_desired()
        await self._update({"phase": "stopping"})

    async def release(self) -> None:
        """Revoke the run's keys, store the driver's output, and start deleting the guests."""
        run, guests, now_us = self.run, self.facts.guests, self.facts.now_us
        for guest_id in guests:
            await self.service.guests.delete(self.db, guest_id)
        if run["launched_count"]:
            await members.invalidate_permissions(self.db, run["project_id"], now_us)
        await self._update(
            {
                "phase": "releasing",
                "output": decisions.output_of(guests.get(run["plan"]["servers"][0]["guest_id"])),
                "secret": b"",
                "released_us": now_us,
                "deadline_us": now_us + decisions.RELEASE_US,
            }
        )

    async def abort_uploads(self) -> None:
        """Record that the reconciler has aborted the run's unfinished uploads."""
        await self._update({"has_upload_journal": False})

    async def publish(self) -> None:
        """Show the outcome as the run's state, and restart the application's idle timeout."""
        await self._update({"state": self.run["outcome"], "ended_us": self.facts.now_us})
        if parent := await rows.by_id(self.db, application, self.run["application_id"]):
            due_us = capacity.stop_due_us(parent["settings"], self.facts.now_us)
            await rows.update(self.db, application, parent["id"], {"stop_due_us": due_us})

    async def finish(self) -> None:
        """Delete the network, and also the row if the run's application no longer exists."""
        run = self.run
        if run["network_id"]:
            target = f"{NETWORK_API}/networks/{run['network_id']}"
            with contextlib.suppress(NotFound):  # An administrator has deleted it.
                await self.service.guests.request(self.db, "DELETE", target)
        if run["state"] != run["outcome"]:
            await self.publish()
        await self._update({"phase": "done", "network_id": ""})
        if await rows.by_id(self.db, application, run["application_id"]) is None:
            await rows.delete(self.db, job_run, job_run.c.id == run["id"])

    async def _update(self, changes: Partial[RunRow]) -> None:
        stamped: Partial[RunRow] = {**changes, "updated_us": self.facts.now_us}
        await rows.update(self.db, job_run, self.run["id"], stamped)

    async def _send_desired(self) -> None:
        for number, server in enumerate(self.run["plan"]["servers"]):
            guest = self.facts.guests.get(server["guest_id"])
            if guest is not None and not guest.is_deleting:
                desired = self._desired(number, self._master_address())
                await self.service.guests.set_desired(self.db, guest.id, dict(desired))

    def _master_address(self) -> str:
        servers = self.run["plan"]["servers"]
        master = self.facts.guests.get(servers[0]["guest_id"]) if len(servers) > 1 else None
        return master.addresses[0] if master and master.addresses else ""

    def _desired(self, number: int, master_address: str) -> spark_state.SparkDesired:
        run, plan = self.run, self.run["plan"]
        submit, worker_count = run["settings"]["jobDriver"]["sparkSubmit"], len(plan["servers"]) - 1
        driver_role: spark_state.Role = "master" if worker_count else "single"
        return {
            "role": "worker" if number else driver_role,
            "master_address": master_address,
            "worker_count": worker_count,
            "worker_number": number,
            "secret": self.service.identity.vault.decrypt(secret_name(run["id"]), run["secret"]),
            "entry_point": submit["entryPoint"],
            "main_class": plan["main_class"],
            "arguments": submit.get("entryPointArguments", []),
            "settings": plan["spark_settings"],
            "credentials": roles.issue_credentials(self.service, run),
            "region": self.service.region,
            "log_uri": plan["log_uri"],
            "cancel": bool(run["outcome"]),
        }
