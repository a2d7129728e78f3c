"""The rules by which the overview recognizes a resource that needs attention. Pure."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from core.telemetry.alarm_text import reason_text

Resource = dict[str, Any]
# The statuses in which a database is expected to be unavailable.
DATABASE_TRANSITIONS = frozenset(
    {"NEW", "BUILD", "REBOOT", "REBUILD", "RESIZE", "PROMOTE", "EJECT", "DETACH", "UPGRADE"}
    | {"SHUTDOWN"}
)


class Problem(NamedTuple):
    """A resource's problem. `predicate` follows the resource's name in the title."""

    reason: str
    predicate: str = "has failed"


class Diagnosis(NamedTuple):
    """The way to find the problems of one resource type.

    Attributes:
        noun: The type's name at the start of a title.
        query: The filters of the listing, in which `{project}` is the project's ID.
    """

    noun: str
    problem_of: Callable[[Resource], Problem | None]
    query: str = ""


def _failed(status: str, reason: str | None = None) -> Problem:
    return Problem(reason or f"Its status is {status}.")


def _server(server: Resource) -> Problem:
    return _failed(server["status"], server.get("fault", {}).get("message"))


def _stack(stack: Resource) -> Problem:
    return _failed(stack["stack_status"], stack["stack_status_reason"])


def _alarm(alarm: Resource) -> Problem:
    return Problem(reason_text(alarm["state_reason"], alarm[f"{alarm['type']}_rule"]), "is firing")


def _block_storage(resource: Resource) -> Problem | None:
    status = resource["status"]
    return _failed(status, resource.get("fail_reason")) if status.startswith("error") else None


def _image(image: Resource) -> Problem | None:
    if image["status"] == "queued" and image.get("os_glance_failed_import"):
        return Problem("The import of its data failed.")
    return _failed("killed") if image["status"] == "killed" else None


def _load_balancer(balancer: Resource) -> Problem | None:
    if balancer["provisioning_status"] == "ERROR":
        return _failed("ERROR", balancer.get("fault"))
    if (status := balancer["operating_status"]) in {"ERROR", "DEGRADED"}:
        return Problem(f"Its operating status is {status}.", "is not healthy")
    return None


def _database(instance: Resource) -> Problem | None:
    fault = (instance.get("fault") or {}).get("message")
    if instance["status"] == "ERROR":
        return _failed("ERROR", fault)
    if instance["status"] in DATABASE_TRANSITIONS or instance["operating_status"] == "HEALTHY":
        return None
    reason = fault or f"Its operating status is {instance['operating_status']}."
    return Problem(reason, "is not healthy")


def _database_backup(backup: Resource) -> Problem | None:
    return _failed(backup["status"]) if backup["status"].endswith("FAILED") else None


def _job_run(run: Resource) -> Problem | None:
    """Report only an application's last run, because a user cannot delete a failed run."""
    is_failed = run["is_latest"] and run["state"] == "FAILED"
    return _failed("FAILED", run.get("stateDetails")) if is_failed else None


def _machine(node: Resource) -> Problem | None:
    state = node["provision_state"]
    if node["fault"] or state == "error" or state.endswith("failed"):
        return _failed(state, node["last_error"] or node["fault"])
    return None


def block_storage(noun: str) -> Diagnosis:
    """Return the diagnosis of a Cinder type. Cinder filters by one error status only."""
    return Diagnosis(noun, _block_storage, "sort=updated_at:desc")


SERVERS = Diagnosis("Server", _server, "status=ERROR")
STACKS = Diagnosis("Stack", _stack, "status=FAILED")
ALARMS = Diagnosis("Alarm", _alarm, "q.field=state&q.op=eq&q.value=alarm")
IMAGES = Diagnosis("Image", _image, "owner={project}")
LOAD_BALANCERS = Diagnosis("Load balancer", _load_balancer)
DATABASES = Diagnosis("Database", _database)
DATABASE_BACKUPS = Diagnosis("Database backup", _database_backup)
JOB_RUNS = Diagnosis("Spark job", _job_run)
MACHINES = Diagnosis("Bare-metal node", _machine)
