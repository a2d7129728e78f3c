"""Tests of the queue daemon's life cycle in a real cloud."""

from __future__ import annotations

import os
import re
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError, ReadTimeoutError

from core.installation import Installation
from core.rpc.queue_wire import ACCOUNT
from ringstack.cli.cluster.rebalance import query_cluster
from store.cluster import Cluster
from store.cluster_store import ClusterStore
from store.log_objects import StoreObjects
from store.shared_log import entry_name
from tests.support.running_cloud import RunningCloud, kill, wait_for_exit
from tests.system.admin_client import Admin
from tests.system.nodes import wait_until

pytestmark = pytest.mark.long
TIMEOUT_S = 30


@pytest.fixture
def cloud(tmp_path: Path) -> Iterator[RunningCloud]:
    running = RunningCloud(tmp_path / "data")
    running.up("--devices", "1")
    yield running
    running.end()


def sqs_client(cloud: RunningCloud, url: str = "", **options: Any) -> Any:
    return boto3.client(
        "sqs",
        endpoint_url=url or cloud.env["AWS_ENDPOINT_URL"],
        region_name=cloud.env["AWS_DEFAULT_REGION"],
        aws_access_key_id=cloud.env["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=cloud.env["AWS_SECRET_ACCESS_KEY"],
        config=Config(**options),
    )


def is_started(cloud: RunningCloud) -> bool:
    return any(row["name"] == "queued" and row["ready"] for row in cloud.processes())


def test_daemon_starts_on_demand_and_after_a_crash_or_restart(cloud: RunningCloud) -> None:
    assert Admin(cloud).call("/messaging/v2/quotas/unused")["quotas"]["queues"]["in_use"] == 0
    assert not is_started(cloud)
    sqs = sqs_client(cloud)
    url = sqs.create_queue(QueueName="jobs")["QueueUrl"]
    sqs.send_message(QueueUrl=url, MessageBody="before the crash")
    wait_until(lambda: is_started(cloud), TIMEOUT_S)
    kill(pid := cloud.pid("queued"))
    wait_for_exit(pid)
    assert sqs.receive_message(QueueUrl=url)["Messages"][0]["Body"] == "before the crash"
    cloud.down()
    cloud.up()
    wait_until(lambda: is_started(cloud), TIMEOUT_S)


def test_abandoned_long_poll_receives_no_message_on_either_port(cloud: RunningCloud) -> None:
    sqs = sqs_client(cloud)
    url = sqs.create_queue(QueueName="jobs")["QueueUrl"]
    for endpoint in ("", cloud.env["OS_AUTH_URL"].replace("/identity/v3", "/sqs")):
        impatient = sqs_client(cloud, endpoint, read_timeout=1, retries={"total_max_attempts": 1})
        with pytest.raises(ReadTimeoutError):
            impatient.receive_message(QueueUrl=url, WaitTimeSeconds=20)
        sqs.list_queues()
        sqs.send_message(QueueUrl=url, MessageBody="x" * 2**20)
        assert len(sqs.receive_message(QueueUrl=url)["Messages"]) == 1
    assert not sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20).get("Messages")


def test_cleanup_of_a_deleted_project_resumes_after_a_crash(cloud: RunningCloud) -> None:
    admin = Admin(cloud)
    doomed = admin.call("/identity/v3/projects", {"project": {"name": "doomed"}})["project"]["id"]
    path = f"/messaging/v2/quotas/{doomed}"
    admin.call(path, {"quotas": {"queues": 7}}, "PUT")
    wait_until(lambda: is_started(cloud), TIMEOUT_S)
    os.kill(pid := cloud.pid("queued"), signal.SIGSTOP)
    admin.call(f"/identity/v3/projects/{doomed}", method="DELETE")
    cloud.kill_everything()
    wait_for_exit(pid)
    cloud.up()
    admin = Admin(cloud)
    wait_until(lambda: admin.call(path)["quotas"]["queues"]["limit"] != 7, TIMEOUT_S)


def test_quotas_are_enforced_and_deleted_with_their_project(cloud: RunningCloud) -> None:
    admin = Admin(cloud)
    [project] = admin.call(f"/identity/v3/projects?name={cloud.env['OS_PROJECT_NAME']}")["projects"]
    admin.call(f"/messaging/v2/quotas/{project['id']}", {"quotas": {"queues": 0}}, "PUT")
    with pytest.raises(ClientError):
        sqs_client(cloud).create_queue(QueueName="jobs")
    admin.call(f"/messaging/v2/quotas/{project['id']}", method="DELETE")
    sqs_client(cloud).create_queue(QueueName="jobs")

    doomed = admin.call("/identity/v3/projects", {"project": {"name": "doomed"}})["project"]["id"]
    path = f"/messaging/v2/quotas/{doomed}"
    admin.call(path, {"quotas": {"queues": 7}}, "PUT")
    admin.call(f"/identity/v3/projects/{doomed}", method="DELETE")
    wait_until(lambda: admin.call(path)["quotas"]["queues"]["limit"] != 7, TIMEOUT_S)


def test_doctor_reports_a_damaged_log_until_it_is_repaired(cloud: RunningCloud) -> None:
    assert not re.search(r"(?m)^\w+ +queues\b", cloud.command("doctor", check=False))
    assert not is_started(cloud)
    sqs = sqs_client(cloud, retries={"total_max_attempts": 1})
    url = sqs.create_queue(QueueName="jobs")["QueueUrl"]
    for body in ("kept", "lost"):
        sqs.send_message(QueueUrl=url, MessageBody=body)

    async def damage_last_entry(cluster: Cluster) -> str:
        objects = StoreObjects(ClusterStore(cluster), ACCOUNT)
        (project_id,) = await objects.volumes("", 2)
        piece = await objects.find(project_id, entry_name(3))
        await objects.swap(project_id, piece.name, b"damaged", piece.tag)
        return project_id

    project_id = query_cluster(Installation(cloud.data), damage_last_entry)
    cloud.down()
    cloud.up()
    assert f"BAD  queues of project {project_id}: all of" in cloud.command("doctor", check=False)
    assert f'kind="queue_log",id="{project_id}"}} 1' in cloud.command("metrics", "show")
    assert "Nothing was changed" in cloud.command("queue", "repair", project_id, check=False)
    with pytest.raises(ClientError):
        sqs.receive_message(QueueUrl=url)
    assert "1 log entry" in cloud.command("queue", "repair", project_id, "--accept-loss")
    assert "queues: all projects are served" in cloud.command("doctor", check=False)
    received = sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10)["Messages"]
    assert [message["Body"] for message in received] == ["kept"]
