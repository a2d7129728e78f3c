"""The EMR Serverless API, as botocore uses it."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from botocore.exceptions import ClientError

from authd.credential import credentials
from core.http.client import Reply
from core.http.server import Request
from core.rpc.service_server import read_response_body, request_of
from core.rpc.service_wire import CallHead
from proxy.iam_relay import IamRelay
from ringstack.services.spark.api.routes import OPERATIONS
from tests.support.services.ec2_client import _session, error_code
from tests.support.services.guest_harness import PROJECTS
from tests.support.services.spark_harness import CLUSTER, PREFIX, SparkHarness, aws_response

INVALID, MISSING = "ValidationException", "ResourceNotFoundException"
DENIED, OVER_QUOTA = "AccessDeniedException", "ServiceQuotaExceededException"
SPARK = {"type": "SPARK", "releaseLabel": "emr-7.5.0"}
PAGE = Path(__file__).parents[5] / "docs/reference/conformance-emr-serverless.md"


def rejection(action: Callable[..., Any], **parameters: Any) -> str:
    with pytest.raises(ClientError, match=INVALID) as caught:
        action(**parameters)
    return str(caught.value.response["Error"]["Message"])


def state_of(harness: SparkHarness, application_id: str) -> str:
    return str(harness.emr.get_application(applicationId=application_id)["application"]["state"])


def test_every_operation_is_implemented_or_rejected_as_documented(harness: SparkHarness) -> None:
    model = harness.emr.meta.service_model
    assert set(model.operation_names) == OPERATIONS.keys() - {"GetJobRunOutput"}
    table = [line.split("|") for line in PAGE.read_text().splitlines() if line.count("|") == 4]
    for name in model.operation_names:
        method, path, handler, *_ = OPERATIONS[name]
        http, target = model.operation_model(name).http, re.sub(r"\{\w+\}", "x", path)
        assert (method, target) == (http["method"], re.sub(r"\{\w+\}", "x", http["requestUri"]))
        assert any(name in re.findall(r"\w+", cells[2 if handler else 3]) for cells in table), name
        reply = harness.call(method, target, {}, prefix=PREFIX)
        assert reply.status < 500
        assert (f"operation {name} is not supported" in reply.raw.decode()) == (not handler)


def test_an_application_starts_stops_and_stays_visible_after_deletion(
    harness: SparkHarness,
) -> None:
    ids = {"applicationId": harness.application(name="etl", interactiveConfiguration={})}
    auto_stop = {"idleTimeoutMinutes": 1}
    updated = harness.emr.update_application(**ids, autoStopConfiguration=auto_stop)["application"]
    assert (updated["state"], updated["name"], updated["type"]) == ("CREATED", "etl", "Spark")
    assert updated["autoStopConfiguration"] == {"enabled": True, **auto_stop}
    harness.emr.start_application(**ids)
    assert "STARTED" in rejection(harness.emr.update_application, **ids)
    assert "STARTED" in rejection(harness.emr.delete_application, **ids)
    harness.wait(80)
    assert state_of(harness, ids["applicationId"]) == "STOPPED"
    harness.emr.delete_application(**ids)
    assert state_of(harness, ids["applicationId"]) == "TERMINATED"
    assert "TERMINATED" in rejection(harness.emr.start_job_run, **harness.job(ids["applicationId"]))


def test_a_run_starts_its_application_only_with_auto_start(harness: SparkHarness) -> None:
    manual = harness.application(autoStartConfiguration={"enabled": False})
    assert "[STARTED]" in rejection(harness.emr.start_job_run, **harness.job(manual))
    application_id = harness.submit()["applicationId"]
    assert state_of(harness, application_id) == "STARTED"
    assert "have not ended" in rejection(harness.emr.stop_application, applicationId=application_id)


def test_a_client_token_returns_the_first_result(harness: SparkHarness) -> None:
    first = harness.application(clientToken="a")
    assert harness.application(clientToken="a") == first
    assert error_code(harness.application, clientToken="a", name="b") == "ConflictException"
    assert harness.submit("", first, clientToken="a") == harness.submit("", first, clientToken="a")
    assert len(harness.emr.list_job_runs(applicationId=first)["jobRuns"]) == 1


def test_lists_have_pages_and_filters(harness: SparkHarness) -> None:
    ids = [harness.application() for _ in range(5)]
    pages = harness.emr.get_paginator("list_applications").paginate(
        PaginationConfig={"PageSize": 2}
    )
    assert sorted(pages.search("applications[].id")) == sorted(ids)
    run = harness.submit("", ids[0])
    started = harness.emr.list_applications(states=["STARTED", "STOPPED"])["applications"]
    assert [entry["id"] for entry in started] == ids[:1]
    past = datetime(2001, 1, 1, tzinfo=UTC)
    assert harness.emr.list_job_runs(applicationId=ids[0], createdAtAfter=past)["jobRuns"]
    assert not harness.emr.list_job_runs(applicationId=ids[0], createdAtBefore=past)["jobRuns"]
    assert len(harness.emr.list_job_run_attempts(**run)["jobRunAttempts"]) == 1
    assert error_code(harness.emr.get_job_run, **run, attempt=2) == MISSING
    assert "nextToken" in rejection(harness.emr.list_applications, nextToken="x")


def test_unsupported_members_are_rejected_by_name(harness: SparkHarness) -> None:
    for name, value in (
        ("type", "HIVE"),
        ("architecture", "ARM64"),
        ("initialCapacity", {"Driver": {"workerCount": 1}}),
        ("networkConfiguration", {"subnetIds": ["subnet-1"]}),
        ("runtimeConfiguration", [{"classification": "hive-site"}]),
        ("monitoringConfiguration", {"cloudWatchLoggingConfiguration": {"enabled": True}}),
    ):
        assert name in rejection(harness.emr.create_application, **SPARK | {name: value})
    job = harness.job(harness.application())
    for name, value in (
        ("mode", "STREAMING"),
        ("jobDriver", {"hive": {"query": "s3://data/q"}}),
        ("retryPolicy", {"maxAttempts": 2}),
        ("executionIamPolicy", {"policy": "{}"}),
    ):
        assert name in rejection(harness.emr.start_job_run, **job | {name: value})
    assert "--master" in rejection(harness.submit, parameters="--master yarn")
    assert "flavor" in rejection(harness.submit, parameters="--driver-cores 9")


def test_a_missing_image_names_the_build_command(
    harness: SparkHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ringstack.services.managed_guests.contract.ENGINE_PROPERTY", "absent")
    assert "ringstack image build spark" in rejection(harness.submit)


def test_the_role_must_be_passable_and_trust_the_service(harness: SparkHarness) -> None:
    job = harness.job(harness.application())
    assert error_code(harness.client("demo").start_job_run, **job) == DENIED
    foreign = "arn:aws:iam::000000000001:role/job"
    assert error_code(harness.submit, executionRoleArn=foreign) == DENIED
    assert "does not exist" in rejection(harness.submit, executionRoleArn=harness.role_arn + "s")
    untrusted = harness.add_role("web", "ec2.amazonaws.com")
    assert "trust policy" in rejection(harness.submit, executionRoleArn=untrusted)


def test_other_projects_see_nothing_and_readers_change_nothing(harness: SparkHarness) -> None:
    ids = harness.submit()
    arn = harness.job_run(ids)["arn"].replace("/", "%2F")
    assert harness.client("admin").list_applications()["applications"] == []
    for name, (method, path, handler, *_) in OPERATIONS.items():
        if not handler:
            continue
        target = path.format(application_id=ids["applicationId"], run_id=ids["jobRunId"], arn=arn)
        target += "?tagKeys=a" if name == "UntagResource" else ""
        job = {key: value for key, value in harness.job("").items() if key != "applicationId"}
        body = {"clientToken": "a"} | (job if name == "StartJobRun" else {})
        body = {"tags": {"a": "b"}} if name == "TagResource" else body
        statuses = [
            harness.call(method, target, body, who=who, prefix=PREFIX).status
            for who in (None, "demo:reader", "admin")
        ]
        may_read = method == "GET" and name != "GetJobRunOutput"
        assert statuses[:2] == [401, 200 if may_read else 403], name
        assert statuses[2] == 404 or path == "/applications", name


def test_quotas_and_the_maximum_capacity_reject_oversized_requests(harness: SparkHarness) -> None:
    small = harness.application(maximumCapacity={"cpu": "2 vCPU", "memory": "100 GB"})
    assert "maximumCapacity" in rejection(harness.submit, parameters=CLUSTER, application_id=small)
    target, quota = f"/v1/quotas/{PROJECTS['demo']}", {"applications": 2, "vcpus": 2}
    assert harness.admin("PUT", target, {"quota": quota}, prefix="/data-processing").status == 200
    assert error_code(harness.submit, parameters=CLUSTER) == OVER_QUOTA
    assert error_code(harness.application) == OVER_QUOTA


class Link:
    """The internal connection from the object store to the API process."""

    def __init__(self, harness: SparkHarness) -> None:
        self._app = harness.apps[PREFIX]

    async def call(self, method: str, path: str, body: bytes, *, headers: dict[str, str]) -> Reply:
        request = request_of(CallHead(method, path, tuple(headers.items()), ""), body)
        response = await self._app.handle(request)
        return Reply(response.status, dict(response.headers), await read_response_body(response))


def relay(harness: SparkHarness, method: str, url: str, headers: Any, body: bytes) -> Any:
    parts = urlsplit(url)
    encoded = {
        name.lower().encode(): value if isinstance(value, bytes) else value.encode()
        for name, value in {"host": parts.netloc, **headers}.items()
    }
    request = Request(method, parts.path, parts.query, encoded)
    request.body.length = len(body)
    if body:
        request.body.feed(body)
    request.body.finish()
    return harness.run(IamRelay(Link(harness)).handle(request))


def test_signed_requests_are_relayed_from_the_object_store(
    harness: SparkHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The tag operations have an encoded path and a repeated query parameter."""
    row = credentials.new_ec2_row("m" * 31 + "d", PROJECTS["demo"], {"access": "AK", "secret": "s"})
    harness.transact(lambda db: credentials.create(db, harness.authority.vault, row))
    now = datetime.fromtimestamp(harness.service.now_us() / 1e6, UTC)
    monkeypatch.setattr("botocore.auth.get_current_datetime", lambda: now)
    emr = _session().create_client(
        "emr-serverless",
        "RegionOne",
        endpoint_url="http://store.test:8080",
        aws_access_key_id="AK",
        aws_secret_access_key="s",
    )
    suffix = ""

    def send(request: Any, **_: Any) -> Any:
        url, body = request.url + suffix, request.body or b""
        response = relay(harness, request.method, url, request.headers, body)
        return aws_response(request, response.status, dict(response.headers), response.body)

    emr.meta.events.register("before-send", send)
    arn = emr.create_application(**SPARK, tags={"a": "1", "b c": "2"})["arn"]
    emr.tag_resource(resourceArn=arn, tags={"d": ""})
    emr.untag_resource(resourceArn=arn, tagKeys=["b c", "a"])
    assert emr.list_tags_for_resource(resourceArn=arn)["tags"] == {"d": ""}
    suffix = "&tagKeys=d"
    assert error_code(emr.untag_resource, resourceArn=arn, tagKeys=["a"]) == "SignatureDoesNotMatch"


def test_an_unsigned_relayed_request_does_not_get_the_identity_of_the_proxy(
    harness: SparkHarness,
) -> None:
    headers = {"authorization": "Other x/emr-serverless/aws4_request"}
    response = relay(harness, "GET", "http://store.test/applications", headers, b"")
    assert response.status == 403
    assert ("x-amzn-ErrorType", "MissingAuthenticationToken") in response.headers
