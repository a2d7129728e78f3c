"""The choice of a job run's next step, from its row and the reports of its guests. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

import msgspec

from ringstack.services.managed_guests.agent.spark_state import SparkObserved
from ringstack.services.managed_guests.contract import Guest

if TYPE_CHECKING:
    from ringstack.services.spark.tables import RunRow

MINUTE_US = 60_000_000
START_US = 45 * MINUTE_US  # Long enough for emulated guests.
SILENCE_US = 5 * MINUTE_US
STOP_US = 3 * MINUTE_US
RELEASE_US = 15 * MINUTE_US
DETAILS_CHARS = 256
LOST_STATUSES = frozenset({"ERROR", "DELETED", "SHUTOFF", "SHELVED", "SHELVED_OFFLOADED"})

Action = Literal[
    "wait",
    "admit",
    "launch",
    "mark_running",
    "renew",
    "conclude",
    "stop",
    "release",
    "abort_uploads",
    "publish",
    "finish",
]


class Step(NamedTuple):
    """One transaction of the reconciler. `outcome` is the final state that `conclude` records."""

    action: Action
    details: str = ""
    outcome: str = ""


class Facts(NamedTuple):
    """The input of a decision.

    Attributes:
        guests: The run's guests that still exist, by ID.
        obstacle: The reason why a queued run cannot start now, or "".
        watched_since_us: The time since which this process has run without interruption. A guest
            could not report before it, so earlier silence does not count.
    """

    run: RunRow
    guests: Mapping[str, Guest]
    obstacle: str
    now_us: int
    watched_since_us: int


def observed_of(guest: Guest | None) -> SparkObserved | None:
    """Return a guest's report, or None if it is missing or malformed."""
    try:
        return msgspec.convert(guest.observed, SparkObserved) if guest else None
    except msgspec.ValidationError:
        return None


def output_of(driver: Guest | None) -> dict[str, Any]:
    """Return the tail of each output stream, with the stream's total size in bytes."""
    observed = observed_of(driver)
    if observed is None:
        return {name: {"text": "", "end": 0} for name in ("stdout", "stderr")}
    return {
        name: {
            "text": tail["text"],
            "end": min(max(tail["offset"], 0), 2**50) + len(tail["text"].encode()),
        }
        for name, tail in (("stdout", observed["stdout"]), ("stderr", observed["stderr"]))
    }


def printable(text: str) -> str:
    """Return untrusted text as one line that fits `stateDetails`."""
    line = "".join(char if char.isprintable() else " " for char in text[: 4 * DETAILS_CHARS])
    return " ".join(line.split())[:DETAILS_CHARS]


def failure(details: str) -> Step:
    """Return the step that fails a run."""
    return Step("conclude", printable(details), "FAILED")


def decide(facts: Facts) -> Step | None:
    """Return the run's next step, or None if it must wait."""
    run = facts.run
    is_late = facts.now_us >= run["deadline_us"]
    if run["phase"] == "done":
        return None
    if run["phase"] == "releasing":
        if is_late and run["state"] != run["outcome"]:
            return Step("publish")  # The cleanup continues, for example until a host returns.
        if run["has_upload_journal"]:
            return Step("abort_uploads")
        return None if facts.guests else Step("finish")
    if run["outcome"]:
        if is_late or not any(_is_working(guest, facts) for guest in facts.guests.values()):
            return Step("release")
        return None if run["phase"] == "stopping" else Step("stop")
    if run["phase"] == "running":
        return _supervise(facts)
    if not facts.obstacle:
        return Step("admit")
    if is_late:
        return failure(f"The job run exceeded its queue timeout. {facts.obstacle}")
    details = printable(facts.obstacle)
    return None if run["details"] == details else Step("wait", details)


def _supervise(facts: Facts) -> Step | None:
    run, servers = facts.run, facts.run["plan"]["servers"]
    driver = facts.guests.get(servers[0]["guest_id"])
    observed = observed_of(driver)
    if observed is not None and observed["phase"] == "finished":
        return _result(observed)
    for number, server in enumerate(servers[: run["launched_count"]]):
        if problem := _problem_of(facts.guests.get(server["guest_id"]), facts):
            return failure(
                f"The server of {f'executor {number}' if number else 'the driver'} {problem}"
            )
    minutes = run["settings"]["executionTimeoutMinutes"]
    if minutes and facts.now_us >= run["started_us"] + minutes * MINUTE_US:
        details = f"The job run exceeded its execution timeout of {minutes} minutes."
        return Step("conclude", details, "CANCELLED")
    if run["state"] != "RUNNING" and facts.now_us >= run["deadline_us"]:
        errors = " ".join(guest.error for guest in facts.guests.values())
        return failure(f"Spark did not start within {START_US // MINUTE_US} minutes. {errors}")
    if run["launched_count"] < len(servers):
        return Step("launch")
    has_reports = all(guest.reported_us for guest in facts.guests.values())
    if run["state"] != "RUNNING" and has_reports and observed and observed["phase"] == "running":
        return Step("mark_running")
    return Step("renew") if facts.now_us >= run["renew_us"] else None


def _result(driver: SparkObserved) -> Step:
    if driver["failure"]:
        return failure(driver["failure"])
    if driver["exit_code"] != 0:
        lines = driver["stderr"]["text"].strip().splitlines() or [""]
        # Python prints its traceback on the driver's standard output.
        candidates = [*lines, *driver["stdout"]["text"].splitlines()]
        errors = [line for line in candidates if "Error" in line or "Exception" in line]
        return failure(f"Job failed. ExitCode: {driver['exit_code']}. {(errors or lines)[-1]}")
    details = f"The logs could not be stored: {driver['log_error']}" if driver["log_error"] else ""
    return Step("conclude", printable(details), "SUCCESS")


def _problem_of(guest: Guest | None, facts: Facts) -> str:
    """Return the predicate that describes how a guest was lost, or "" if it is not lost."""
    if guest is None or guest.is_deleting:
        return "was deleted."
    if guest.server_status in LOST_STATUSES:
        return f"has the status {guest.server_status}. {guest.fault}"
    last_report_us = max(guest.reported_us, facts.watched_since_us)
    if guest.reported_us and facts.now_us - last_report_us >= SILENCE_US:
        return f"has not reported for {SILENCE_US // MINUTE_US} minutes."
    observed = observed_of(guest)
    if observed is not None and observed["phase"] == "finished":
        return f"ended with exit code {observed['exit_code']}. {observed['failure']}"
    return ""


def _is_working(guest: Guest, facts: Facts) -> bool:
    """Return True if a guest may still upload logs."""
    return bool(guest.reported_us) and not _problem_of(guest, facts)
