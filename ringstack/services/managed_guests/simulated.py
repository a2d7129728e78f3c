"""Agents of managed guests on simulated hosts. They use the real protocol, but run no engine."""

from __future__ import annotations

import asyncio
import base64
import json
import logging

from computed.agent.fake_hypervisor import FakeGuest, FakeHypervisor
from computed.contract import RUNNING
from core.errors import Unavailable
from core.json_types import JsonObject
from core.rpc.service_client import ServiceLink

log = logging.getLogger("ringstack.guests")

GUEST_FILE = "ringstack/guest.json"
CHECK_S, RETRY_S = 0.2, 1.0
POLL_TIMEOUT_S = 60.0
SPARK_OUTPUT = "This is a test cloud, so the job was not executed.\n"


def healthy_report(desired: JsonObject) -> JsonObject:
    """Return the report of a database engine that has reached its desired state."""
    role = desired["role"]
    return {
        "healthy": True,
        "role": role,
        "writable": role == "primary",
        "position": 1,
        "replication": "streaming" if role == "replica" else "",
    }


def _spark_report(desired: JsonObject) -> JsonObject:
    is_finished = desired["role"] != "worker" or desired["cancel"]
    return {
        "phase": "finished" if is_finished else "running",
        "exit_code": 0 if is_finished else None,
        "failure": "",
        "stdout": {"offset": 0, "text": SPARK_OUTPUT},
        "stderr": {"offset": 0, "text": ""},
        "logs_uploaded": False,
        "log_error": "",
    }


async def run_forever(link: ServiceLink, hypervisor: FakeHypervisor) -> None:
    """Run one agent for each boot of a managed guest."""
    agents: dict[tuple[str, int], asyncio.Task[None]] = {}
    async with asyncio.TaskGroup() as tasks:
        while True:
            running = {
                (server_id, guest.started_us + guest.boots): guest
                for server_id, guest in hypervisor.machines.items()
                if guest.power == RUNNING and GUEST_FILE in guest.domain.config_drive
            }
            for boot in agents.keys() - running.keys():
                agents.pop(boot).cancel()
            for boot in running.keys() - agents.keys():
                agents[boot] = tasks.create_task(_run_agent(link, running[boot], str(boot[1])))
            await asyncio.sleep(CHECK_S)


async def _run_agent(link: ServiceLink, guest: FakeGuest, boot_id: str) -> None:
    identity = json.loads(base64.b64decode(guest.domain.config_drive[GUEST_FILE]))
    observe = _spark_report if identity["engine"] == "spark" else healthy_report
    path = f"/managed-guests/ports/{next(iter(guest.interfaces), '')}"
    headers = {"X-Guest-Token": identity["token"]}
    report = {"boot_id": boot_id, "applied_generation": 0, "failed_generation": 0, "error": ""}
    while True:
        try:
            target = f"{path}/desired?seen={report['applied_generation']}"
            reply = await link.call("GET", target, headers=headers, timeout_s=POLL_TIMEOUT_S)
            if reply.status == 200:
                state = reply.json()
                report["applied_generation"] = state["generation"]
                report["observed"] = observe(state["desired"])
            if reply.status < 300:
                reply = await link.call("POST", f"{path}/report", report, headers=headers)
            if reply.status >= 300:
                raise Unavailable("Guests", f"the API returned {reply.status}")
        except Unavailable as error:
            log.info("guest %s failed to report: %s", identity["guest_id"], error.message)
            report["applied_generation"] = 0
            await asyncio.sleep(RETRY_S)
