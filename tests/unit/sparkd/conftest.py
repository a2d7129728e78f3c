"""Fixtures of the data processing service's tests."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import sqlalchemy as sa

from core.sql import rows
from sparkd.tables import QUOTA, application, job_run
from tests.support.guest_harness import PROJECTS
from tests.support.spark_harness import SparkHarness, runs_until_cancelled


@pytest.fixture(scope="module")
def shared_site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SparkHarness]:
    site = SparkHarness(tmp_path_factory.mktemp("spark"))
    yield site
    site.close()


@pytest.fixture
def site(shared_site: SparkHarness) -> Iterator[SparkHarness]:
    """A harness whose jobs run until they are cancelled. No test may leave resources behind."""
    site = shared_site
    site.behaviour = runs_until_cancelled
    yield site
    site.behaviour = runs_until_cancelled
    for run in site.networks.rows(job_run):
        if not run["outcome"]:
            site.emr.cancel_job_run(applicationId=run["application_id"], jobRunId=run["id"])
    site.wait_until(lambda: all(run["phase"] == "done" for run in site.networks.rows(job_run)))
    assert site.leftovers() == []
    site.transact(lambda db: rows.delete(db, job_run, sa.true()))
    site.transact(lambda db: rows.delete(db, application, sa.true()))
    site.transact(lambda db: QUOTA.reset(db, PROJECTS["demo"]))
