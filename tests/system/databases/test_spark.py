"""Real Spark runs jobs for the AWS CLI and `ringstack spark submit`, and nothing leaks."""

from __future__ import annotations

import gzip
import json
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import botocore.session
import pytest

from tests.support.labs.engine_cloud import EngineCloud, engine_cloud, until
from tests.support.running_cloud import BIN

pytestmark = [pytest.mark.slow, pytest.mark.long]

EXAMPLE = Path(__file__).parents[3] / "docs/examples/parquet_sums.py"
SUMS = "parity=0 rows=500000 sum=249999500000\nparity=1 rows=500000 sum=250000000000\nsquares=385\n"
# Short jobs use less processor time without the optimizing compiler.
QUICK = " ".join(
    f"--conf spark.{process}.extraJavaOptions=-XX:TieredStopAtLevel=1"
    for process in ("driver", "executor")
)
FORBIDDEN_ACCESS = """
import os, boto3, botocore.exceptions
print("uid", os.getuid(), "token", os.access("/run/ringstack/guest.json", os.R_OK))
try:
    boto3.client("s3").get_object(Bucket="foreign", Key="secret")
except botocore.exceptions.ClientError as error:
    print("boto3", error.response["Error"]["Code"])
from pyspark.sql import SparkSession
SparkSession.builder.getOrCreate().read.text("s3://foreign/secret").show()
"""
UNFINISHED_UPLOAD = """
import time, boto3
boto3.client("s3").create_multipart_upload(Bucket="tables", Key="unfinished")
print("uploading")
time.sleep(3600)
"""


def policy(**statement: object) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **statement}]})


class Jobs:
    """An application, and a role that can access only the bucket `tables`."""

    def __init__(self, cloud: EngineCloud) -> None:
        self.cloud, session = cloud, botocore.session.get_session()
        self.s3, self.emr, iam = (
            session.create_client(
                name,
                cloud.env["AWS_REGION"],
                endpoint_url=cloud.env["AWS_ENDPOINT_URL"],
                aws_access_key_id=cloud.env["AWS_ACCESS_KEY_ID"],
                aws_secret_access_key=cloud.env["AWS_SECRET_ACCESS_KEY"],
            )
            for name in ("s3", "emr-serverless", "iam")
        )
        for bucket in ("tables", "foreign"):
            self.s3.create_bucket(Bucket=bucket)
        self.s3.put_object(Bucket="foreign", Key="secret", Body=b"classified")
        service = {"Service": "emr-serverless.amazonaws.com"}
        trust = policy(Principal=service, Action="sts:AssumeRole")
        self.role = iam.create_role(RoleName="job", AssumeRolePolicyDocument=trust)["Role"]["Arn"]
        access = policy(Action="s3:*", Resource=["arn:aws:s3:::tables", "arn:aws:s3:::tables/*"])
        iam.put_role_policy(RoleName="job", PolicyName="tables", PolicyDocument=access)
        options = ("--name=reports", "--type=SPARK", "--release-label=emr-spark-8.0.0")
        self.application = self.aws("create-application", *options)["applicationId"]

    def aws(self, *arguments: str) -> Any:
        return json.loads(self.cloud.run("aws", "emr-serverless", *arguments).stdout)

    def start(self, script: str, *arguments: str, parameters: str = "") -> str:
        self.s3.put_object(Bucket="tables", Key="job.py", Body=script.encode())
        driver = {
            "entryPoint": "s3://tables/job.py",
            "entryPointArguments": arguments,
            "sparkSubmitParameters": f"{QUICK} {parameters}",
        }
        monitoring = {"s3MonitoringConfiguration": {"logUri": "s3://tables/logs/"}}
        response = self.aws(
            "start-job-run",
            f"--application-id={self.application}",
            f"--execution-role-arn={self.role}",
            f"--job-driver={json.dumps({'sparkSubmit': driver})}",
            f"--configuration-overrides={json.dumps({'monitoringConfiguration': monitoring})}",
        )
        return str(response["jobRunId"])

    def log(self, run_id: str, name: str = "SPARK_DRIVER/stdout") -> str:
        key = f"logs/applications/{self.application}/jobs/{run_id}/{name}.gz"
        try:
            body = self.s3.get_object(Bucket="tables", Key=key)["Body"].read()
        except self.s3.exceptions.NoSuchKey:
            return ""
        return gzip.decompress(body).decode()

    def expect(self, run_id: str, state: str, timeout_s: float = 600) -> None:
        def final_run() -> Any:
            run = self.emr.get_job_run(applicationId=self.application, jobRunId=run_id)["jobRun"]
            time.sleep(1)
            return run["state"] in {"SUCCESS", "FAILED", "CANCELLED"} and run

        run = until(final_run, "the end of the job run", timeout_s)
        logs = self.log(run_id) + self.log(run_id, "SPARK_DRIVER/stderr")
        assert run["state"] == state, f"{run['stateDetails']}\n{logs[-6000:]}"
        self.check_released()

    def check_released(self) -> None:
        assert self.cloud.call("GET", "/compute/v2.1/servers?all_tenants=1")["servers"] == []
        ports = self.cloud.call("GET", "/network/v2.0/ports")["ports"]
        assert [port for port in ports if not port["device_owner"].startswith("network:")] == []
        assert "Uploads" not in self.s3.list_multipart_uploads(Bucket="tables")


class TestNamespaces:
    """The guests run in namespaces."""

    @pytest.fixture(scope="class")
    @classmethod
    def jobs(cls, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Jobs]:
        with engine_cloud(tmp_path_factory.mktemp("spark"), ["spark"]) as cloud:
            yield Jobs(cloud)

    def test_master_and_two_workers_write_and_read_parquet(self, jobs: Jobs) -> None:
        arguments = ("s3://tables/numbers", "1000000")
        run_id = jobs.start(EXAMPLE.read_text(), *arguments, parameters="--num-executors 2")
        jobs.expect(run_id, "SUCCESS")
        assert jobs.log(run_id) == SUMS
        for number in (1, 2):
            assert "ExecutorBackend" in jobs.log(run_id, f"SPARK_EXECUTOR/{number}/stderr")
        summary = jobs.s3.get_object(Bucket="tables", Key="numbers/_SUCCESS")["Body"]
        assert json.load(summary)["committer"] == "magic"

    def test_foreign_bucket_is_denied_and_the_run_fails_with_logs(self, jobs: Jobs) -> None:
        run_id = jobs.start(FORBIDDEN_ACCESS)
        jobs.expect(run_id, "FAILED")
        output = jobs.log(run_id)
        assert output.startswith("uid 185 token False\nboto3 AccessDenied\n")
        assert "AccessDeniedException" in output
        assert "classified" not in output

    def test_cancelling_releases_servers_and_unfinished_uploads(self, jobs: Jobs) -> None:
        run_id = jobs.start(UNFINISHED_UPLOAD)
        until(lambda: "uploading" in jobs.log(run_id), "the log of the running job", 300)
        assert len(jobs.s3.list_multipart_uploads(Bucket="tables")["Uploads"]) == 1
        jobs.aws("cancel-job-run", f"--application-id={jobs.application}", f"--job-run-id={run_id}")
        jobs.expect(run_id, "CANCELLED")

    def test_logs_go_to_the_default_bucket_outside_the_role(self, jobs: Jobs) -> None:
        jobs.s3.put_object(Bucket="tables", Key="hello.py", Body=b"print('hello')")
        run_id = jobs.emr.start_job_run(
            applicationId=jobs.application,
            executionRoleArn=jobs.role,
            jobDriver={"sparkSubmit": {"entryPoint": "s3://tables/hello.py"}},
        )["jobRunId"]
        jobs.expect(run_id, "SUCCESS")
        names = [bucket["Name"] for bucket in jobs.s3.list_buckets()["Buckets"]]
        bucket = next(name for name in names if name.startswith("emr-serverless-logs-"))
        key = f"applications/{jobs.application}/jobs/{run_id}/SPARK_DRIVER/stdout.gz"
        log = jobs.s3.get_object(Bucket=bucket, Key=key)["Body"].read()
        assert gzip.decompress(log) == b"hello\n"

    def test_submit_prints_all_output_and_exits_with_the_status(
        self, jobs: Jobs, tmp_path: Path
    ) -> None:
        script = tmp_path / "my job.py"
        script.write_text("import sys\nprint(sys.argv[1:], *range(9999))\nsys.exit(7)\n")
        command = (BIN / "ringstack", "spark", "submit", script, "--flag", "a b")
        result = jobs.cloud.run(*command, check=False)
        numbers = " ".join(map(str, range(9999)))
        assert result.stdout == f"['--flag', 'a b'] {numbers}\n", result.stderr
        assert result.returncode == 7

    def test_interrupting_submit_cancels_the_job(self, jobs: Jobs, tmp_path: Path) -> None:
        (tmp_path / "job.py").write_text(UNFINISHED_UPLOAD)
        with subprocess.Popen(
            ["env", "--default-signal=INT", BIN / "ringstack", "spark", "submit", "job.py"],
            env={"PATH": os.environ["PATH"], "HOME": str(tmp_path), **jobs.cloud.env},
            cwd=tmp_path,
            stdout=subprocess.PIPE,
        ) as process:
            assert process.stdout
            first_line = process.stdout.readline()
            process.send_signal(signal.SIGINT)
            assert (first_line, process.wait(300)) == (b"uploading\n", 130)
        jobs.check_released()


def test_job_completes_in_a_real_guest(tmp_path: Path) -> None:
    with engine_cloud(tmp_path, ["spark"], qemu=True) as cloud:
        jobs, start_s = Jobs(cloud), time.monotonic()
        run_id = jobs.start(EXAMPLE.read_text(), "s3://tables/numbers", "1000000")
        jobs.expect(run_id, "SUCCESS", timeout_s=1300)
        print(f"The job took {time.monotonic() - start_s:.0f} s in a real guest.")
        assert jobs.log(run_id) == SUMS
