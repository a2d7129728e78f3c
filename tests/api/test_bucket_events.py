"""Tests of bucket notifications and alarm actions on a real cloud."""

from __future__ import annotations

import contextlib
import json
import random
import shutil
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urljoin

import pytest
import requests
from botocore.exceptions import BotoCoreError, ClientError

from tests.api.client_programs import PROGRAMS, TOOLS_DIR
from tests.api.sdk_clients import client
from tests.support import tool_install
from tests.support.load_clock import now_s
from tests.support.running_cloud import Killer, RunningCloud, kill
from tests.system.swift import Swift

pytestmark = [pytest.mark.slow, pytest.mark.long]
KILLS = 30


def drain(sqs: Any, url: str, wait_s: int = 2) -> Iterator[dict[str, Any]]:
    """Receive and delete messages until the queue is empty, and yield their JSON bodies."""
    options = {"QueueUrl": url, "MaxNumberOfMessages": 10, "WaitTimeSeconds": wait_s}
    while messages := sqs.receive_message(**options).get("Messages"):
        for message in messages:
            sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
            yield json.loads(message["Body"])


def events(sqs: Any, url: str) -> list[tuple[str, str]]:
    records = [record for body in drain(sqs, url) for record in body.get("Records", ())]
    return sorted((record["eventName"], record["s3"]["object"]["key"]) for record in records)


def receive_keys(sqs: Any, url: str, expected: set[str]) -> set[str]:
    """Receive events until each expected key has one or a deadline passes, and return the keys."""
    keys: set[str] = set()
    deadline_s = now_s() + 120
    while not expected <= keys and now_s() < deadline_s:
        keys |= {key for _, key in events(sqs, url)}
    return keys


def test_terraform_connects_a_bucket_to_a_queue(cloud: RunningCloud, tmp_path: Path) -> None:
    """A second plan is empty, S3 and Swift writes arrive, and destroy leaves nothing."""
    prefix = tool_install.conda(
        TOOLS_DIR / "terraform-aws", "terraform", "terraform-provider-aws=5"
    )
    shutil.copy(PROGRAMS / "events.tf", tmp_path)

    def terraform(action: str, *options: str) -> None:
        flags = ("-no-color", "-input=false", *options)
        cloud.run(prefix / "bin" / "terraform", action, *flags, cwd=tmp_path)

    other_topics = client(cloud, "sns").list_topics()["Topics"]
    terraform("init", f"-plugin-dir={prefix / 'plugins'}")
    terraform("apply", "-auto-approve")
    terraform("plan", "-detailed-exitcode")
    s3, sqs, bucket = client(cloud, "s3"), client(cloud, "sqs"), "terraformed-events"
    url = sqs.get_queue_url(QueueName="events")["QueueUrl"]
    for key in ("in/s3.txt", "in/filtered.jpg"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"s3")
    with Swift(cloud) as swift:
        assert swift.put(f"{bucket}/in/swift.txt", b"swift") == 201
        assert swift.delete(f"{bucket}/in/s3.txt") == 204
    assert events(sqs, url) == [
        ("ObjectCreated:Put", "in/s3.txt"),
        ("ObjectCreated:Put", "in/swift.txt"),
        ("ObjectRemoved:Delete", "in/s3.txt"),
    ]
    terraform("destroy", "-auto-approve")
    assert url not in sqs.list_queues().get("QueueUrls", [])
    assert client(cloud, "sns").list_topics()["Topics"] == other_topics
    assert bucket not in cloud.run("aws", "s3", "ls").stdout


def test_acknowledged_writes_have_events_on_every_proxy(cloud: RunningCloud) -> None:
    """The proxies have cached the old settings, and the queue daemon is killed once."""
    s3, sqs, bucket = client(cloud, "s3"), client(cloud, "sqs"), "acknowledged"
    s3.create_bucket(Bucket=bucket)
    url = sqs.create_queue(QueueName="acknowledged")["QueueUrl"]
    arn = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]["QueueArn"]
    configuration = {"QueueConfigurations": [{"QueueArn": arn, "Events": ["s3:ObjectCreated:*"]}]}
    connections = [Swift(cloud) for _ in range(8)]
    assert {swift.put(f"{bucket}/before") for swift in connections} == {201}
    s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration=configuration)
    statuses = {}
    for number in range(80):
        if number == 40:
            kill(cloud.pid("queued"))
        statuses[f"k{number}"] = connections[number % 8].put(f"{bucket}/k{number}")
    for swift in connections:
        swift.session.close()
    assert set(statuses.values()) == {201}
    assert receive_keys(sqs, url, set(statuses)) == set(statuses)
    sqs.delete_queue(QueueUrl=url)


def test_events_match_the_writes_although_daemons_are_killed(tmp_path: Path) -> None:
    """Each stored version has an event, in the order of its key, and no other event exists."""
    cloud, acknowledged = RunningCloud(tmp_path / "data"), set()
    cloud.up("--proxies", "3")
    try:
        s3, sqs = client(cloud, "s3"), client(cloud, "sqs")
        s3.create_bucket(Bucket="killed")
        s3.put_bucket_versioning(Bucket="killed", VersioningConfiguration={"Status": "Enabled"})
        url = sqs.create_queue(QueueName="killed")["QueueUrl"]
        attributes = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]
        rule = {
            "QueueArn": attributes["QueueArn"],
            "Events": ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"],
        }
        s3.put_bucket_notification_configuration(
            Bucket="killed", NotificationConfiguration={"QueueConfigurations": [rule]}
        )

        def write(killer: Killer, seed: int) -> None:
            rng = random.Random(seed)
            while len(killer.killed) < KILLS:
                change, key = (
                    rng.choice((s3.put_object, s3.delete_object)),
                    f"k{rng.randrange(200)}",
                )
                with contextlib.suppress(BotoCoreError, ClientError):
                    acknowledged.add(change(Bucket="killed", Key=key)["VersionId"])

        with Killer(cloud, seed=1) as killer, ThreadPoolExecutor(6) as pool:
            list(pool.map(partial(write, killer), range(6)))
        assert any(name.startswith("proxy") for name in killer.killed)
        received: dict[str, dict[str, str]] = defaultdict(dict)  # Sequencers by key and version.
        deadline_s = now_s() + 300
        while not is_serving(s3, sqs, url):
            assert now_s() < deadline_s
        while True:
            for record in (
                record for body in drain(sqs, url) for record in body.get("Records", ())
            ):
                subject = record["s3"]["object"]
                received[subject["key"]].setdefault(subject["versionId"], subject["sequencer"])
            stored = versions_by_key(s3, "killed")
            if stored == {key: set(ids) for key, ids in received.items()} or now_s() > deadline_s:
                break
        assert stored == {key: set(ids) for key, ids in received.items()}
        assert acknowledged
        assert acknowledged <= set().union(*stored.values())
        for sequencers in received.values():
            assert list(sequencers.values()) == sorted(set(sequencers.values()))
    finally:
        cloud.end()


def is_serving(s3: Any, sqs: Any, url: str) -> bool:
    try:
        s3.head_bucket(Bucket="killed")
        sqs.get_queue_attributes(QueueUrl=url)
    except (BotoCoreError, ClientError):
        return False
    return True


def versions_by_key(s3: Any, bucket: str) -> dict[str, set[str]]:
    versions = defaultdict(set)
    for page in s3.get_paginator("list_object_versions").paginate(Bucket=bucket):
        for version in (*page.get("Versions", ()), *page.get("DeleteMarkers", ())):
            versions[version["Key"]].add(version["VersionId"])
    return versions


def test_alarm_posts_to_a_queue(cloud: RunningCloud) -> None:
    sqs = client(cloud, "sqs")
    url = sqs.create_queue(QueueName="alarms")["QueueUrl"]
    alarm = {
        "name": "queued",
        "type": "event",
        "event_rule": {"event_type": "volume.create.end"},
        "alarm_actions": ["trust+zaqar://?queue_name=alarms"],
    }
    token = cloud.run("openstack", "token", "issue", "-f", "value", "-c", "id").stdout.strip()
    alarms_url = urljoin(cloud.env["OS_AUTH_URL"], "/alarming/v2/alarms")
    response = requests.post(alarms_url, json=alarm, headers={"X-Auth-Token": token}, timeout=60)
    assert response.status_code == 201, response.text
    cloud.run("openstack", "volume", "create", "--size=1", "alarming")
    assert next(drain(sqs, url, wait_s=20))["alarm_name"] == "queued"
    sqs.delete_queue(QueueUrl=url)
