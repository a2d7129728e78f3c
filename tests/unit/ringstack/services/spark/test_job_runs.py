"""Job runs from submission to cleanup, with fake agents in virtual time."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from authd.identity import users
from core.errors import Unavailable
from ringstack.services.spark import roles
from ringstack.services.spark.tables import application, job_run
from tests.support.services.guest_harness import PROJECTS
from tests.support.services.spark_harness import CLUSTER, PREFIX, SparkHarness, observed, succeeds


def output_of(harness: SparkHarness, ids: Any) -> Any:
    path = f"/applications/{ids['applicationId']}/jobruns/{ids['jobRunId']}/output"
    return harness.call("GET", path, prefix=PREFIX).body


def guests_of(harness: SparkHarness) -> list[Any]:
    guest_ids = harness.guest_ids()
    return list(harness.transact(lambda db: harness.guests.get(db, guest_ids)).values())


def test_a_cluster_runs_and_releases_everything(harness: SparkHarness) -> None:
    monitoring = {"s3MonitoringConfiguration": {"logUri": "s3://data/logs/"}}
    overrides = {"monitoringConfiguration": monitoring}
    ids = harness.submit(f"{CLUSTER} --executor-cores 2", configurationOverrides=overrides)
    harness.wait_for_run(ids, "RUNNING")
    states, guests = harness.desired_states(), guests_of(harness)
    assert [desired["role"] for desired in states] == ["master", "worker", "worker"]
    assert sorted(guest.flavor_id for guest in guests) == ["large", "large", "small"]
    [master] = [guest for guest in guests if guest.flavor_id == "small"]
    shared = {(desired["master_address"], desired["secret"]) for desired in states}
    assert shared == {(master.addresses[0], states[0]["secret"])}
    log_uri = f"s3://data/logs/applications/{ids['applicationId']}/jobs/{ids['jobRunId']}"
    assert states[0]["log_uri"] == log_uri
    assert harness.key_of(states[0]).role == "job"
    assert output_of(harness, ids)["stdout"] == {"text": "sum=é\n", "end": 17}
    harness.wait(5)
    harness.behaviour = succeeds
    run = harness.wait_for_run(ids)
    assert (run["state"], harness.leftovers(), harness.key_of(states[0])) == ("SUCCESS", [], None)
    assert run["totalResourceUtilization"]["vCPUHour"] > 0
    assert output_of(harness, ids)["stdout"]["end"] == 17


def test_a_failed_job_reports_its_exception(harness: SparkHarness) -> None:
    stderr = {"offset": 0, "text": "ValueError: bad\0row\nINFO shutdown\n"}
    harness.behaviour = lambda *_: observed("finished", exit_code=1, stderr=stderr)
    run = harness.wait_for_run(harness.submit())
    assert run["state"] == "FAILED"
    assert run["stateDetails"] == "Job failed. ExitCode: 1. ValueError: bad row"


def test_a_run_waits_for_the_capacity_of_its_application(harness: SparkHarness) -> None:
    application_id = harness.application(maximumCapacity={"cpu": "1", "memory": "8"})
    first = harness.submit("", application_id)
    harness.wait_for_run(first, "RUNNING")
    second = harness.submit("", application_id)
    assert "maximumCapacity" in harness.wait_for_run(second, "PENDING")["stateDetails"]
    harness.emr.cancel_job_run(**first)
    harness.wait_for_run(second, "RUNNING")
    assert harness.job_run(first)["state"] == "CANCELLED"


def test_a_deleted_server_fails_the_run(harness: SparkHarness) -> None:
    ids = harness.submit()
    harness.wait_for_run(ids, "RUNNING")
    assert harness.admin("DELETE", f"/servers/{guests_of(harness)[0].server_id}").status == 204
    assert "The server of the driver" in harness.wait_for_run(ids, "FAILED")["stateDetails"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("report", "members", "state", "details"),
    [
        (None, {}, "FAILED", "did not start"),
        ({"phase": 7}, {"executionTimeoutMinutes": 1}, "CANCELLED", "execution timeout"),
    ],
)
def test_deadlines_end_the_run_of_a_dead_or_hostile_guest(
    harness: SparkHarness, report: Any, members: Any, state: str, details: str
) -> None:
    harness.behaviour = lambda *_: report
    run = harness.wait_for_run(harness.submit(**members), timeout_s=3600)
    assert (run["state"], details in run["stateDetails"]) == (state, True)


@pytest.mark.long
def test_deadlines_fail_a_run_whose_guest_falls_silent(harness: SparkHarness) -> None:
    ids = harness.submit()
    harness.wait_for_run(ids, "RUNNING")
    harness.behaviour = None
    assert "has not reported" in harness.wait_for_run(ids, "FAILED")["stateDetails"]


def test_keys_are_renewed_and_may_write_the_default_logs(
    harness: SparkHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(roles, "RENEW_AFTER_US", 10_000_000)
    harness.wait_for_run(harness.submit(), "RUNNING")
    [first] = harness.desired_states()
    harness.wait(13)
    [second] = harness.desired_states()
    assert second["credentials"]["expires_s"] > first["credentials"]["expires_s"]
    assert second | {"credentials": None} == first | {"credentials": None}
    bucket = f"emr-serverless-logs-{harness.number}"
    assert first["log_uri"].startswith(f"s3://{bucket}/applications/")
    harness.run(harness.store.get_container(f"AUTH_{PROJECTS['demo']}", bucket))
    [documents] = harness.key_of(second).policies
    assert f"arn:aws:s3:::{first['log_uri'][5:]}/*" in documents[-1]


def test_keys_end_with_the_user_that_submitted_the_run(harness: SparkHarness) -> None:
    harness.wait_for_run(harness.submit(), "RUNNING")
    [desired] = harness.desired_states()
    assert harness.key_of(desired) is not None

    async def delete_user(db: Any) -> None:
        await users.delete(db, await users.get(db, "a" * 31 + "d"), harness.authority.now_us())

    harness.transact(delete_user)
    assert harness.key_of(desired) is None


def test_the_final_state_waits_for_the_object_store(
    harness: SparkHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def unavailable(*_: Any) -> None:
        raise Unavailable("NoQuorum")

    ids = harness.submit()
    harness.wait_for_run(ids, "RUNNING")
    with monkeypatch.context() as patch:
        patch.setattr(harness.store, "update_container", unavailable)
        harness.emr.cancel_job_run(**ids)
        harness.wait(15)
        assert (harness.job_run(ids)["state"], harness.guest_ids()) == ("CANCELLING", [])
    harness.wait_for_run(ids, "CANCELLED")


@pytest.mark.long
def test_a_deleted_project_leaves_nothing(tmp_path: Path) -> None:
    harness = SparkHarness(tmp_path)
    try:
        harness.wait_for_run(harness.submit(CLUSTER), "SCHEDULED")
        harness.delete_project("demo")
        harness.wait_until(lambda: not harness.networks.rows(job_run))
        assert (harness.networks.rows(application), harness.leftovers()) == ([], [])
    finally:
        harness.close()


@pytest.mark.long
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_crash_after_any_transaction_leaks_nothing(
    harness: SparkHarness, is_cancelled: bool
) -> None:
    application_id = harness.application()
    for step in range(1, 500):
        ids = harness.submit("--num-executors 1", application_id)
        if is_cancelled:
            harness.wait_for_run(ids, "RUNNING")
            harness.emr.cancel_job_run(**ids)
        else:
            harness.behaviour = succeeds
        has_crashed = harness.crash_at(step, 20)
        assert harness.wait_for_run(ids)["state"] == ("CANCELLED" if is_cancelled else "SUCCESS"), (
            step
        )
        assert harness.leftovers() == [], step
        if not has_crashed:
            break
    assert 5 < step < 499
