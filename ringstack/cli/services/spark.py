"""The `ringstack spark` command, a client of the EMR Serverless API."""

from __future__ import annotations

import gzip
import hashlib
import json
import re
import shlex
import sys
import time
from pathlib import Path
from typing import Any

import botocore.session
import click
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.exceptions import BotoCoreError, ClientError, HTTPClientError
from botocore.exceptions import ConnectionError as ConnectionFailed
from botocore.httpsession import URLLib3Session

DEFAULT_NAME = "ringstack-spark"  # Of the application and the role, and the bucket's prefix.
RELEASE_LABEL = "emr-spark-8.0.0"
FINAL_STATES = ("SUCCESS", "FAILED", "CANCELLED")
POLL_INTERVAL_S = 1.0
POLL_ATTEMPTS = 120  # A job outlasts a restart of the API, so the command must too.


class JobClient:
    """The S3, IAM and EMR Serverless calls for one job run, configured like `aws`."""

    def __init__(self) -> None:
        self._session = botocore.session.get_session()
        self.emr, self.s3, self.iam, self.sts = (
            self._client(name) for name in ("emr-serverless", "s3", "iam", "sts")
        )
        self._printed_bytes = {"stdout": 0, "stderr": 0}
        self._state = ""

    def _client(self, name: str) -> Any:
        client: Any = self._session.create_client(name)
        if client.meta.endpoint_url.endswith(".amazonaws.com"):
            raise click.ClickException('no endpoint: run `eval "$(ringstack env)"` first')
        return client

    def default_bucket(self) -> str:
        """Return the project's bucket for scripts and logs, which is created on first use."""
        bucket = f"{DEFAULT_NAME}-{self.sts.get_caller_identity()['Account']}".lower()
        bucket = bucket.replace("_", "-")[:63]
        try:
            self.s3.head_bucket(Bucket=bucket)
        except ClientError as error:
            if _code(error) != "404":
                raise
            self.s3.create_bucket(Bucket=bucket)
        return bucket

    def default_role(self) -> str:
        """Return the ARN of the default role. On first use, create it for the project's buckets."""
        try:
            return str(self.iam.get_role(RoleName=DEFAULT_NAME)["Role"]["Arn"])
        except ClientError as error:
            if _code(error) != "NoSuchEntity":
                raise
        service = {"Service": "emr-serverless.amazonaws.com"}
        trust = _policy(Principal=service, Action="sts:AssumeRole")
        role = self.iam.create_role(RoleName=DEFAULT_NAME, AssumeRolePolicyDocument=trust)["Role"]
        actions = ["s3:Get*", "s3:List*", "s3:PutObject", "s3:DeleteObject", "s3:Abort*"]
        access = _policy(Action=actions, Resource="arn:aws:s3:::*")
        self.iam.put_role_policy(RoleName=DEFAULT_NAME, PolicyName="objects", PolicyDocument=access)
        _note(f"created the role {DEFAULT_NAME}, which can read and write the project's objects")
        return str(role["Arn"])

    def default_application(self) -> str:
        """Return the ID of the default application, which is created on first use."""
        for page in self.emr.get_paginator("list_applications").paginate():
            for application in page["applications"]:
                if application.get("name") == DEFAULT_NAME and application["state"] != "TERMINATED":
                    return str(application["id"])
        fields = {"name": DEFAULT_NAME, "type": "SPARK", "releaseLabel": RELEASE_LABEL}
        return str(self.emr.create_application(**fields)["applicationId"])

    def follow(self, run: dict[str, str]) -> dict[str, Any]:
        """Print the run's states and output until it ends, and return the last output document."""
        while True:
            output = self._get_output(run)
            is_final = output["state"] in FINAL_STATES
            for name in self._printed_bytes:
                self._print_stream(name, output, is_final=is_final)
            if output["state"] != self._state:
                self._state = output["state"]
                _note(f"{self._state} {output['stateDetails'] if is_final else ''}".strip())
            if is_final:
                return output
            time.sleep(POLL_INTERVAL_S)

    def _get_output(self, run: dict[str, str]) -> dict[str, Any]:
        """Call the `output` route, which is an extension that botocore's model lacks."""
        path = "/applications/{applicationId}/jobruns/{jobRunId}/output".format(**run)
        for _ in range(POLL_ATTEMPTS):
            try:
                response = self._send_get(path)
            except (HTTPClientError, ConnectionFailed) as error:
                reason = str(error)
            else:
                if response.status_code == 200:
                    return dict(json.loads(response.content))
                reason = response.text[:300]
                if response.status_code < 500:
                    break
            time.sleep(POLL_INTERVAL_S)
        raise click.ClickException(
            f"could not read the output of job run {run['jobRunId']}, which continues: {reason}"
        )

    def _send_get(self, path: str) -> Any:
        request = AWSRequest("GET", self.emr.meta.endpoint_url.rstrip("/") + path)
        credentials = self._session.get_credentials().get_frozen_credentials()
        SigV4Auth(credentials, "emr-serverless", self.emr.meta.region_name).add_auth(request)
        verify = self._session.get_config_variable("ca_bundle") or True
        return URLLib3Session(verify=verify).send(request.prepare())

    def _print_stream(self, name: str, output: dict[str, Any], *, is_final: bool) -> None:
        tail, end, printed = output[name]["text"].encode(), output[name]["end"], self._printed_bytes
        start, is_stderr = end - len(tail), name == "stderr"
        if printed[name] < start and output["logUri"]:  # The tail has moved on: read the log.
            log = self._read_log(f"{output['logUri'].rstrip('/')}/SPARK_DRIVER/{name}.gz")
            missing = log[printed[name] : start]
            click.echo(missing, nl=False, err=is_stderr)
            printed[name] += len(missing)
        if printed[name] < start and is_final:
            printed[name] = start
            _note(f"a part of {name} is not available")
        if start <= printed[name] < end:
            click.echo(tail[printed[name] - start :], nl=False, err=is_stderr)
            printed[name] = end

    def _read_log(self, uri: str) -> bytes:
        """Return a log up to the part that the agent omitted, or nothing before its upload."""
        bucket, _, key = uri.removeprefix("s3://").partition("/")
        try:
            log = gzip.decompress(self.s3.get_object(Bucket=bucket, Key=key)["Body"].read())
        except self.s3.exceptions.NoSuchKey:
            return b""
        return re.split(rb"\n\[\d+ bytes omitted\]\n", log, maxsplit=1)[0]


def _code(error: ClientError) -> str:
    return str(error.response["Error"]["Code"])


def _policy(**statement: Any) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **statement}]})


def _note(text: str) -> None:
    click.echo(f"ringstack: {text}", err=True)


@click.group()
def spark() -> None:
    """Run Apache Spark jobs."""


@spark.command(context_settings={"allow_interspersed_args": False})
@click.option("--workers", type=click.IntRange(0), help="Worker servers. By default, none.")
@click.option("--conf", multiple=True, metavar="NAME=VALUE", help="A Spark setting. Repeatable.")
@click.option("--application", metavar="ID", help=f"Default: {DEFAULT_NAME}.")
@click.option("--role", metavar="ARN", help=f"The execution role. Default: {DEFAULT_NAME}.")
@click.option("--bucket", help=f"Stores the script and logs. Default: {DEFAULT_NAME}-ACCOUNT.")
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def submit(file: Path, arguments: tuple[str, ...], **options: Any) -> None:
    """Run a local PySpark file and follow its output. Ctrl-C cancels the job.

    This uses the credentials of `aws`, for example from `ringstack env`. It creates the default
    application, role and bucket on first use, and exits with the status of the job.
    """
    if file.suffix != ".py":
        raise click.BadParameter("the name must end in .py", param_hint="FILE")
    try:
        client = JobClient()
        run = _start(client, file, arguments, options)
        _note("started job run {jobRunId} of application {applicationId}".format(**run))
        try:
            output = client.follow(run)
        except KeyboardInterrupt:
            _note("cancelling the job; press Ctrl-C again to stop waiting")
            client.emr.cancel_job_run(**run)
            output = client.follow(run)
    except (BotoCoreError, ClientError) as error:
        raise click.ClickException(str(error)) from error
    _note(f"logs: {output['logUri']}")
    if output["state"] != "SUCCESS":
        status = re.match(r"Job failed\. ExitCode: ([1-9][0-9]*)", output["stateDetails"])
        sys.exit(130 if output["state"] == "CANCELLED" else int(status[1]) if status else 1)


def _start(
    client: JobClient, file: Path, arguments: tuple[str, ...], options: dict[str, Any]
) -> dict[str, str]:
    application_id = options["application"] or client.default_application()
    role, bucket = (
        options["role"] or client.default_role(),
        options["bucket"] or client.default_bucket(),
    )
    script, name = file.read_bytes(), re.sub(r"[^A-Za-z0-9._-]", "_", file.name)[-64:]
    key = f"scripts/{hashlib.sha256(script).hexdigest()[:16]}/{name}"
    client.s3.put_object(Bucket=bucket, Key=key, Body=script)
    settings = list(options["conf"])
    if options["workers"] is not None:
        settings.append(f"spark.executor.instances={options['workers']}")
    driver = {"entryPoint": f"s3://{bucket}/{key}", "entryPointArguments": list(arguments)}
    if settings:
        driver["sparkSubmitParameters"] = shlex.join(f"--conf={setting}" for setting in settings)
    monitoring = {"s3MonitoringConfiguration": {"logUri": f"s3://{bucket}/logs/"}}
    response = client.emr.start_job_run(
        applicationId=application_id,
        name=name,
        executionRoleArn=role,
        jobDriver={"sparkSubmit": driver},
        configurationOverrides={"monitoringConfiguration": monitoring},
    )
    return {"applicationId": application_id, "jobRunId": response["jobRunId"]}
