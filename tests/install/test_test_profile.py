"""The test profile: simulated hosts, saved states and fault rules, with real clients."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import zipfile
from pathlib import Path

import pytest
import requests
from botocore.config import Config
from botocore.exceptions import (
    ClientError,
    ConnectionClosedError,
    IncompleteReadError,
    ReadTimeoutError,
    ResponseStreamingError,
)
from openstack.exceptions import ForbiddenException
from pytest_ringstack import Cloud, ControlError

from core.installation import Installation
from ringstack.machine.init_data_dir import install
from ringstack.testing import directory
from tests.support.labs.network_lab import until
from tests.support.temporary_cloud import ringstack, temporary_cloud

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::PendingDeprecationWarning")]
ONE_ATTEMPT = Config(retries={"total_max_attempts": 1})
TRUST = {
    "Effect": "Allow",
    "Principal": {"Service": "emr-serverless.amazonaws.com"},
    "Action": "sts:AssumeRole",
}


@pytest.fixture(scope="module")
def shared():
    with temporary_cloud(RINGSTACK_BUCKETS="initial") as cloud:
        yield cloud


@pytest.fixture
def project(shared):
    created = shared.new_project(isolated=True)
    with pytest.raises(ClientError, match="404"):
        created.s3.head_bucket(Bucket="box")
    created.s3.create_bucket(Bucket="box")
    yield created
    created.delete()


def boot(project):
    """Return an active server in a new network with a router, and that network's subnet."""
    api = project.openstack
    network = api.network.create_network()
    subnet = api.network.create_subnet(network_id=network.id, cidr="10.1.0.0/24", ip_version=4)
    router = api.create_router(ext_gateway_net_id=api.get_network("public").id)
    api.add_router_interface(router, subnet.id)
    server = api.compute.create_server(
        name="web",
        image_id=api.get_image("guest").id,
        flavor_id=api.get_flavor("tiny").id,
        networks=[{"uuid": network.id}],
    )
    return api.compute.wait_for_server(server, interval=0.1), subnet


def test_resources_reach_their_real_states(shared, project) -> None:
    api, (server, subnet) = project.openstack, boot(project)
    [port] = api.network.ports(device_id=server.id)
    address = api.network.create_ip(
        floating_network_id=api.get_network("public").id, port_id=port.id
    )
    balancer = api.load_balancer.create_load_balancer(vip_subnet_id=subnet.id)
    fields = {"flavorRef": api.get_flavor("medium").id, "volume": {"size": 1}, "name": "orders"}
    fields |= {"nics": [{"net-id": subnet.network_id}], "databases": [{"name": "shop"}]}
    database = api.database.post("/instances", json={"instance": fields}).json()["instance"]
    role = project.client("iam").create_role(
        RoleName="jobs", AssumeRolePolicyDocument=json.dumps({"Statement": TRUST})
    )
    spark = project.client("emr-serverless")
    run = {
        "applicationId": spark.create_application(type="SPARK", releaseLabel="emr-7.5.0")[
            "applicationId"
        ]
    }
    driver = {"sparkSubmit": {"entryPoint": "s3://box/job.py"}}
    run["jobRunId"] = spark.start_job_run(
        **run, executionRoleArn=role["Role"]["Arn"], jobDriver=driver
    )["jobRunId"]

    api.network.wait_for_status(address, "ACTIVE", interval=0.1, wait=120)
    assert {
        port.status for port in api.network.ports(network_id=subnet.network_id, device_id=server.id)
    } == {"ACTIVE"}
    api.load_balancer.wait_for_load_balancer(balancer.id, interval=0.1, wait=120)
    api.database.wait_for_status(
        api.database.get_instance(database["id"]), "ACTIVE", interval=0.1, wait=120
    )
    assert [row.name for row in api.database.databases(database["id"])] == ["shop"]
    until(lambda: spark.get_job_run(**run)["jobRun"]["state"] == "SUCCESS", 120)
    compute = shared.openstack.compute
    first_host = compute.get_server(server.id).compute_host
    compute.live_migrate_server(server.id)
    until(lambda: compute.get_server(server.id).compute_host != first_host, 120)


def test_permissions_are_enforced(shared, project) -> None:
    reader = shared.new_project(["reader"])
    with pytest.raises(ForbiddenException):
        reader.openstack.network.create_network()
    with pytest.raises(ForbiddenException):
        project.openstack.create_flavor("own", 64, 1, 1)
    with pytest.raises(ClientError, match="AccessDenied"):
        reader.s3.list_objects_v2(Bucket="box")
    reader.delete()
    with pytest.raises(ClientError, match="BucketAlreadyExists"):
        shared.s3.create_bucket(Bucket="box")
    stranger = Cloud(shared.description | {"control_token": "guess"})
    with pytest.raises(ControlError, match="control token"):
        stranger.reset()
    url, headers = (
        f"{shared.description['s3_url']}/_test/history",
        {"Authorization": "Bearer guess"},
    )
    assert not requests.get(url, headers=headers, timeout=60).ok


def test_state_survives_a_reset_and_moves_to_another_cloud(shared, project, tmp_path) -> None:
    state, data, body = tmp_path / "state.zip", shared.description["data"], os.urandom(300_000)
    server, _ = boot(project)
    shared.s3.put_object(Bucket="initial", Key="saved", Body=body)
    shared.client("sqs").create_queue(QueueName="saved")
    assert ringstack("test", "save", state, "--data", data).stderr == ""
    assert "--force" in ringstack("test", "save", state, "--data", data).stderr

    project.add_fault("error", code="SlowDown")
    shared.reset()
    assert shared.s3.list_objects_v2(Bucket="initial")["KeyCount"] == 0
    assert not shared.client("sqs").list_queues().get("QueueUrls")
    assert shared.openstack.list_servers(all_projects=True) == []
    assert shared.request("GET", "/faults") == b"[]"
    with temporary_cloud(RINGSTACK_TLS="true") as other:
        for cloud in (other, shared):
            assert (
                ringstack("test", "load", state, "--data", cloud.description["data"]).stderr == ""
            )
            assert cloud.s3.get_object(Bucket="initial", Key="saved")["Body"].read() == body
            assert len(cloud.client("sqs").list_queues()["QueueUrls"]) == 1
            compute = cloud.openstack.compute
            compute.stop_server(server.id)
            compute.wait_for_server(compute.get_server(server.id), "SHUTOFF", interval=0.1)
        other.reset()
        assert other.s3.list_buckets()["Buckets"] == other.openstack.list_servers() == []


def test_rejected_state_changes_nothing(shared, project, tmp_path) -> None:
    with zipfile.ZipFile(tmp_path / "old", "w") as archive:
        archive.writestr("manifest.json", '{"release": "0.0.9"}')
    with pytest.raises(ControlError, match=r"release 0\.0\.9 saved this state"):
        shared.load(tmp_path / "old")
    damaged = bytearray(shared.request("GET", "/state"))
    damaged[len(damaged) // 2 : len(damaged) // 2 + 500] = bytes(500)
    for state in (b"", bytes(damaged)):
        with pytest.raises(ControlError, match="damaged"):
            shared.request("PUT", "/state", state)
    project.s3.head_bucket(Bucket="box")


def test_error_rule_follows_its_filters_and_counts(shared, project) -> None:
    project.add_fault("error", operation="PutObject", key="a", code="SlowDown", skip=1, count=2)
    s3, outcomes = project.client("s3", config=ONE_ATTEMPT), []
    shared.s3.put_object(Bucket="initial", Key="a")
    for key in "abaaa":
        try:
            outcomes.append(bool(s3.put_object(Bucket="box", Key=key, Body=b"data")))
        except ClientError as error:
            outcomes.append(error.response["Error"]["Code"])
    assert outcomes == [True, True, "SlowDown", "SlowDown", True]
    assert [entry.committed for entry in project.history()[1:]] == [True, True, False, False, True]


@pytest.mark.parametrize(
    ("code", "error"), [("", ConnectionClosedError), ("ConditionalRequestConflict", ClientError)]
)
def test_write_is_stored_although_its_response_is_lost(project, code, error) -> None:
    s3, name = project.client("s3", config=ONE_ATTEMPT), {"Bucket": "box", "Key": "parts"}
    name["UploadId"] = s3.create_multipart_upload(**name)["UploadId"]
    part = {"ETag": s3.upload_part(**name, PartNumber=1, Body=b"data")["ETag"], "PartNumber": 1}
    for write in (
        lambda: s3.put_object(Bucket="box", Key="put", Body=b"data"),
        lambda: s3.copy_object(Bucket="box", Key="copy", CopySource="box/put"),
        lambda: s3.complete_multipart_upload(**name, MultipartUpload={"Parts": [part]}),
    ):
        project.add_fault("lose_response", code=code)
        with pytest.raises(error):
            write()
        entry = project.history()[-1]
        stored = s3.get_object(Bucket="box", Key=entry.key)
        assert (entry.committed, entry.etag, b"data") == (
            True,
            stored["ETag"],
            stored["Body"].read(),
        )
    write()
    assert project.history()[-1].committed is False
    project.add_fault("lose_response", code=code)
    with pytest.raises(error):
        s3.put_object(Bucket="box", Key="put", IfNoneMatch="*")
    assert (project.history()[-1].status, project.history()[-1].committed) == (412, False)


@pytest.mark.parametrize("size", [100, 9 << 20])
def test_read_is_truncated_or_delayed(project, size) -> None:
    body, name = os.urandom(size), {"Bucket": "box", "Key": "a"}
    project.s3.put_object(**name, Body=body)
    project.add_fault("truncate", operation="GetObject")
    project.add_fault("delay", operation="GetObject", seconds=600)
    with pytest.raises((IncompleteReadError, ResponseStreamingError), match=str(size // 2)):
        project.s3.get_object(**name)["Body"].read()
    with pytest.raises(ReadTimeoutError):
        project.client("s3", config=ONE_ATTEMPT.merge(Config(read_timeout=1))).get_object(**name)
    until(lambda: project.history()[-1].fault == "delay", 120)
    assert project.s3.get_object(**name)["Body"].read() == body


def test_invalid_rules_are_rejected(project) -> None:
    for fault, rule in (
        ("explode", {}),
        ("error", {"code": "Unknown"}),
        ("delay", {}),
        ("lose_response", {"operation": "DeleteObjects", "key": "a"}),
        ("truncate", {"operation": "HeadObject"}),
        ("lose_response", {"operation": "put_object"}),
        ("lose_response", {"keys": "a"}),
    ):
        with pytest.raises(ControlError, match="invalid rule"):
            project.add_fault(fault, **rule)


def test_profile_never_applies_to_a_real_cloud(shared, tmp_path) -> None:
    real = Installation(tmp_path / "real")
    install(real, devices=("1",), listen="127.0.0.1", object_port=1, api_port=2, proxy_count=1)
    for command in (["reset"], ["fault", "lose_response"]):
        assert (
            "does not hold a test cloud" in ringstack("test", *command, "--data", real.data).stderr
        )
    assert "belongs to a test cloud" in ringstack("up", "--data", shared.description["data"]).stderr
    result = ringstack("test", "start", RINGSTACK_INITIAL_DEVICES=str(real.devices))
    assert "does not support RINGSTACK_INITIAL_DEVICES" in result.stderr


def test_used_port_gives_one_error() -> None:
    with socket.create_server(("127.0.0.1", 0)) as used:
        result = ringstack("test", "start", "--detach", "--api-port", used.getsockname()[1])
    [line] = result.stderr.splitlines()
    assert (result.returncode, "choose another --api-port" in line) == (1, True)


def test_cloud_ends_with_its_parent() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as parent:
        cloud = json.loads(ringstack("test", "start", "--detach", "--parent", parent.pid).stdout)
        assert ringstack("health", "--data", cloud["data"]).returncode == 0
        parent.kill()
    until(lambda: not Path(cloud["data"]).exists(), 120)


def test_start_deletes_only_abandoned_directories(shared) -> None:
    abandoned, lock = directory.create()
    os.close(lock)
    os.close(directory.create()[1])
    assert not abandoned.data.exists()
    assert Path(shared.description["data"], "config.json").exists()
