"""Fixtures that share one S3 harness and give each test its own bucket."""

from __future__ import annotations

import itertools

import pytest

from tests.unit.proxy.s3.s3_harness import S3Harness

_COUNT = itertools.count(1)


@pytest.fixture(scope="session")
def harness():
    running = S3Harness()
    yield running
    running.stop()


@pytest.fixture(scope="session")
def s3(harness):
    return harness.client()


@pytest.fixture
def bucket(s3):
    name = f"bucket-{next(_COUNT)}"
    s3.create_bucket(Bucket=name)
    return name
