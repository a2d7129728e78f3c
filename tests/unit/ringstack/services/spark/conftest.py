"""Fixtures of the data processing service's tests."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import sqlalchemy as sa

from core.sql import rows
from ringstack.services.spark.tables import QUOTA, application, job_run
from tests.support.services.guest_harness import PROJECTS
from tests.support.services.spark_harness import SparkHarness, runs_until_cancelled


@pytest.fixture(scope="module")
def shared_harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SparkHarness]:
    harness = SparkHarness(tmp_path_factory.mktemp("spark"))
    yield harness
    harness.close()


@pytest.fixture
def harness(shared_harness: SparkHarness) -> Iterator[SparkHarness]:
    """A harness whose jobs run until they are cancelled. No test may leave resources behind."""
    harness = shared_harness
    harness.behaviour = runs_until_cancelled
    yield harness
    harness.behaviour = runs_until_cancelled
    for run in harness.networks.rows(job_run):
        if not run["outcome"]:
            harness.emr.cancel_job_run(applicationId=run["application_id"], jobRunId=run["id"])
    harness.wait_until(
        lambda: all(run["phase"] == "done" for run in harness.networks.rows(job_run))
    )
    assert harness.leftovers() == []
    harness.transact(lambda db: rows.delete(db, job_run, sa.true()))
    harness.transact(lambda db: rows.delete(db, application, sa.true()))
    harness.transact(lambda db: QUOTA.reset(db, PROJECTS["demo"]))
