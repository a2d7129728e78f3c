"""The options and settings of a job determine its servers, or are rejected by name."""

from __future__ import annotations

import re

import pytest

from ringstack.services.spark.submit_parameters import (
    InvalidSubmission,
    ServerSize,
    parse_submission,
)

SCRIPT = "s3://bucket/job.py"


def test_default_job_runs_on_one_server() -> None:
    submission = parse_submission(SCRIPT, "", {})
    assert (submission.worker_count, submission.driver) == (0, ServerSize(1, 1920))


def test_parameters_override_defaults_and_size_the_workers() -> None:
    parameters = "--class a.Main --num-executors=2 --executor-memory 10G -c 'spark.x=a b=c'"
    defaults = {"spark.executor.instances": "5", "spark.executor.cores": "4"}
    submission = parse_submission("s3://bucket/job.jar", parameters, defaults)
    assert (submission.main_class, submission.worker_count) == ("a.Main", 2)
    assert submission.worker == ServerSize(4, 10240 + 1024 + 512)
    assert submission.settings["spark.x"] == "a b=c"


def test_executor_size_implies_one_worker() -> None:
    assert parse_submission(SCRIPT, "--executor-cores 2", {}).worker_count == 1


@pytest.mark.parametrize(
    ("parameters", "name"),
    [
        ("--master yarn", "--master"),
        ("--packages a:b:1", "--packages"),
        ("--deploy-mode cluster", "spark.submit.deployMode"),
        ("--class a.Main", "--class"),
        ("--conf", "--conf"),
        ("--conf spark.x", "NAME=VALUE"),
        ("--conf 'open", "sparkSubmitParameters"),
        ("--conf java.home=/", "java.home"),
        ("--conf spark.authenticate.secret=x", "spark.authenticate.secret"),
        ("--conf spark.hadoop.fs.s3a.endpoint=x", "fs.s3a.endpoint"),
        ("--conf spark.dynamicAllocation.enabled=true", "dynamicAllocation"),
        ("--conf spark.emr-serverless.executor.disk=20g", "executor.disk"),
        ("--jars https://example.org/a.jar", "spark.jars"),
        ("--num-executors 33", "spark.executor.instances"),
        ("--num-executors 0 --executor-cores 2", "spark.executor.cores"),
        ("--driver-cores ²", "spark.driver.cores"),
        ("--driver-memory 100m", "spark.driver.memory"),
        ("--driver-memory lots", "spark.driver.memory"),
    ],
)
def test_unsupported_parameter_is_rejected_by_name(parameters: str, name: str) -> None:
    with pytest.raises(InvalidSubmission, match=re.escape(name)):
        parse_submission(SCRIPT, parameters, {})


@pytest.mark.parametrize("entry_point", ["--version", "job.py", "s3://bucket", "s3://bucket/a\nb"])
def test_entry_point_must_be_a_uri(entry_point: str) -> None:
    with pytest.raises(InvalidSubmission, match="entryPoint"):
        parse_submission(entry_point, "", {})
