"""Job runs from submission to cleanup, with fake agents in virtual time."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from authd.identity import users
from core.errors import Unavailable
from sparkd import roles
from sparkd.tables import application, job_run
from tests.support.guest_harness import PROJECTS
from tests.support.spark_harness import CLUSTER, PREFIX, SparkHarness, observed, succeeds


def output_of(site: SparkHarness, ids: Any) -> Any:
    path = f"/applications/{ids['applicationId']}/jobruns/{ids['jobRunId']}/output"
    return site.call("GET", path, prefix=PREFIX).body


def guests_of(site: SparkHarness) -> list[Any]:
    guest_ids = site.guest_ids()
    return list(site.transact(lambda db: site.guests.get(db, guest_ids)).values())


def test_a_cluster_runs_and_releases_everything(site: SparkHarness) -> None:
    monitoring = {"s3MonitoringConfiguration": {"logUri": "s3://data/logs/"}}
    overrides = {"monitoringConfiguration": monitoring}
    ids = site.submit(f"{CLUSTER} --executor-cores 2", configurationOverrides=overrides)
    site.wait_for(ids, "RUNNING")
    states, guests = site.desired_states(), guests_of(site)
    assert [desired["role"] for desired in states] == ["master", "worker", "worker"]
    assert sorted(guest.flavor_id for guest in guests) == ["large", "large", "small"]
    [master] = [guest for guest in guests if guest.flavor_id == "small"]
    shared = {(desired["master_address"], desired["secret"]) for desired in states}
    assert shared == {(master.addresses[0], states[0]["secret"])}
    log_uri = f"s3://data/logs/applications/{ids['applicationId']}/jobs/{ids['jobRunId']}"
    assert states[0]["log_uri"] == log_uri
    assert site.key_of(states[0]).role == "job"
    assert output_of(site, ids)["stdout"] == {"text": "sum=é\n", "end": 17}
    site.wait(5)
    site.behaviour = succeeds
    run = site.wait_for(ids)
    assert (run["state"], site.leftovers(), site.key_of(states[0])) == ("SUCCESS", [], None)
    assert run["totalResourceUtilization"]["vCPUHour"] > 0
    assert output_of(site, ids)["stdout"]["end"] == 17


def test_a_failed_job_reports_its_exception(site: SparkHarness) -> None:
    stderr = {"offset": 0, "text": "ValueError: bad\0row\nINFO shutdown\n"}
    site.behaviour = lambda *_: observed("finished", exit_code=1, stderr=stderr)
    run = site.wait_for(site.submit())
    assert run["state"] == "FAILED"
    assert run["stateDetails"] == "Job failed. ExitCode: 1. ValueError: bad row"


def test_a_run_waits_for_the_capacity_of_its_application(site: SparkHarness) -> None:
    application_id = site.application(maximumCapacity={"cpu": "1", "memory": "8"})
    first = site.submit("", application_id)
    site.wait_for(first, "RUNNING")
    second = site.submit("", application_id)
    assert "maximumCapacity" in site.wait_for(second, "PENDING")["stateDetails"]
    site.emr.cancel_job_run(**first)
    site.wait_for(second, "RUNNING")
    assert site.job_run(first)["state"] == "CANCELLED"


def test_a_deleted_server_fails_the_run(site: SparkHarness) -> None:
    ids = site.submit()
    site.wait_for(ids, "RUNNING")
    assert site.admin("DELETE", f"/servers/{guests_of(site)[0].server_id}").status == 204
    assert "The server of the driver" in site.wait_for(ids, "FAILED")["stateDetails"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("report", "members", "state", "details"),
    [
        (None, {}, "FAILED", "did not start"),
        ({"phase": 7}, {"executionTimeoutMinutes": 1}, "CANCELLED", "execution timeout"),
    ],
)
def test_deadlines_end_the_run_of_a_dead_or_hostile_guest(
    site: SparkHarness, report: Any, members: Any, state: str, details: str
) -> None:
    site.behaviour = lambda *_: report
    run = site.wait_for(site.submit(**members), timeout_s=3600)
    assert (run["state"], details in run["stateDetails"]) == (state, True)


@pytest.mark.long
def test_deadlines_fail_a_run_whose_guest_falls_silent(site: SparkHarness) -> None:
    ids = site.submit()
    site.wait_for(ids, "RUNNING")
    site.behaviour = None
    assert "has not reported" in site.wait_for(ids, "FAILED")["stateDetails"]


def test_keys_are_renewed_and_may_write_the_default_logs(
    site: SparkHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(roles, "RENEW_AFTER_US", 10_000_000)
    site.wait_for(site.submit(), "RUNNING")
    [first] = site.desired_states()
    site.wait(13)
    [second] = site.desired_states()
    assert second["credentials"]["expires_s"] > first["credentials"]["expires_s"]
    assert second | {"credentials": None} == first | {"credentials": None}
    bucket = f"emr-serverless-logs-{site.number}"
    assert first["log_uri"].startswith(f"s3://{bucket}/applications/")
    site.run(site.store.get_container(f"AUTH_{PROJECTS['demo']}", bucket))
    [documents] = site.key_of(second).policies
    assert f"arn:aws:s3:::{first['log_uri'][5:]}/*" in documents[-1]


def test_keys_end_with_the_user_that_submitted_the_run(site: SparkHarness) -> None:
    site.wait_for(site.submit(), "RUNNING")
    [desired] = site.desired_states()
    assert site.key_of(desired) is not None

    async def delete_user(db: Any) -> None:
        await users.delete(db, await users.get(db, "a" * 31 + "d"), site.authority.now_us())

    site.transact(delete_user)
    assert site.key_of(desired) is None


def test_the_final_state_waits_for_the_object_store(
    site: SparkHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def unavailable(*_: Any) -> None:
        raise Unavailable("NoQuorum")

    ids = site.submit()
    site.wait_for(ids, "RUNNING")
    with monkeypatch.context() as patch:
        patch.setattr(site.store, "update_container", unavailable)
        site.emr.cancel_job_run(**ids)
        site.wait(15)
        assert (site.job_run(ids)["state"], site.guest_ids()) == ("CANCELLING", [])
    site.wait_for(ids, "CANCELLED")


@pytest.mark.long
def test_a_deleted_project_leaves_nothing(tmp_path: Path) -> None:
    site = SparkHarness(tmp_path)
    try:
        site.wait_for(site.submit(CLUSTER), "SCHEDULED")
        site.delete_project("demo")
        site.wait_until(lambda: not site.networks.rows(job_run))
        assert (site.networks.rows(application), site.leftovers()) == ([], [])
    finally:
        site.close()


@pytest.mark.long
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_crash_after_any_transaction_leaks_nothing(
    site: SparkHarness, is_cancelled: bool
) -> None:
    application_id = site.application()
    for step in range(1, 500):
        ids = site.submit("--num-executors 1", application_id)
        if is_cancelled:
            site.wait_for(ids, "RUNNING")
            site.emr.cancel_job_run(**ids)
        else:
            site.behaviour = succeeds
        has_crashed = site.crash_at(step, 20)
        assert site.wait_for(ids)["state"] == ("CANCELLED" if is_cancelled else "SUCCESS"), step
        assert site.leftovers() == [], step
        if not has_crashed:
            break
    assert 5 < step < 499
