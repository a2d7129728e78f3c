"""SNS through boto3 on a real cloud, with an HTTP subscriber that verifies signatures."""

from __future__ import annotations

import json
import queue
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import boto3
import pytest
import requests

from tests.support.queues.sns_harness import verify_signature
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]
TIMEOUT_S = 60


class Subscriber(ThreadingHTTPServer):
    """An endpoint that records requests. It responds with 503 to the next `failures` of them."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}/hook"
        self.received: queue.Queue[dict[str, str]] = queue.Queue()
        self.failures = 0

    def next_verified(self) -> dict[str, str]:
        envelope = self.received.get(timeout=TIMEOUT_S)
        verify_signature(envelope, get(envelope["SigningCertURL"]))
        return envelope


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        envelope = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        assert self.headers["x-amz-sns-message-type"] == envelope["Type"]
        self.send_response(503 if self.server.failures else 200)
        self.server.failures = max(self.server.failures - 1, 0)
        self.end_headers()
        self.server.received.put(envelope)

    def log_message(self, *_) -> None:
        pass


def get(url: str) -> bytes:
    response = requests.get(url, timeout=TIMEOUT_S)
    response.raise_for_status()
    return response.content


@pytest.fixture
def subscriber() -> Iterator[Subscriber]:
    with Subscriber() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    running = RunningCloud(tmp_path_factory.mktemp("sns") / "data")
    running.up()
    yield running
    running.end()


def restart(cloud: RunningCloud, delivery_allow: list[str]) -> None:
    cloud.down()
    cloud.configure({"queue.delivery_allow": delivery_allow})
    cloud.up()


def clients(cloud: RunningCloud):
    env = cloud.env
    session = boto3.Session(
        env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"], region_name="us-east-1"
    )
    return (session.client(name, endpoint_url=env["AWS_ENDPOINT_URL"]) for name in ("sns", "sqs"))


def create_queue(sqs, name: str, **attributes: str) -> tuple[str, str]:
    url = sqs.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]
    stored = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])
    return url, stored["Attributes"]["QueueArn"]


def receive(sqs, url: str) -> list[dict]:
    options = {"WaitTimeSeconds": 20, "MaxNumberOfMessages": 10, "MessageAttributeNames": ["All"]}
    return sqs.receive_message(QueueUrl=url, **options)["Messages"]


def test_fan_out_to_queues(cloud):
    sns, sqs = clients(cloud)
    topic = sns.create_topic(Name="orders")["TopicArn"]
    (all_url, all_arn), (big_url, big_arn) = create_queue(sqs, "all"), create_queue(sqs, "big")
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=all_arn)
    attributes = {"RawMessageDelivery": "true", "FilterPolicy": '{"n": [{"numeric": [">", 5]}]}'}
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=big_arn, Attributes=attributes)
    for number in "19":
        attribute = {"DataType": "Number", "StringValue": number}
        sns.publish(TopicArn=topic, Message=number, MessageAttributes={"n": attribute})
    envelopes = [json.loads(message["Body"]) for message in receive(sqs, all_url)]
    assert [envelope["Message"] for envelope in envelopes] == ["1", "9"]
    verify_signature(envelopes[0], get(envelopes[0]["SigningCertURL"]))
    (raw,) = receive(sqs, big_url)
    assert (raw["Body"], raw["MessageAttributes"]) == ("9", {"n": attribute})


def test_http_subscriber(cloud, subscriber):
    restart(cloud, ["127.0.0.0/8"])
    sns, sqs = clients(cloud)
    topic = sns.create_topic(Name="web", Attributes={"SignatureVersion": "2"})["TopicArn"]
    dead_url, dead_arn = create_queue(sqs, "dead")
    attributes = {
        "DeliveryPolicy": '{"healthyRetryPolicy": {"minDelayTarget": 1, "maxDelayTarget": 1}}',
        "RedrivePolicy": json.dumps({"deadLetterTargetArn": dead_arn}),
    }
    sns.subscribe(TopicArn=topic, Protocol="http", Endpoint=subscriber.url, Attributes=attributes)
    get(subscriber.next_verified()["SubscribeURL"])
    subscriber.failures = 1
    message_id = sns.publish(TopicArn=topic, Message="é\n✓", Subject="s")["MessageId"]
    first, retry = subscriber.next_verified(), subscriber.next_verified()
    assert first == retry
    assert (first["MessageId"], first["Message"]) == (message_id, "é\n✓")
    get(first["UnsubscribeURL"])
    get(subscriber.next_verified()["SubscribeURL"])

    restart(cloud, [])
    sns, sqs = clients(cloud)
    sns.publish(TopicArn=topic, Message="blocked")
    (dead_letter,) = receive(sqs, dead_url)
    assert json.loads(dead_letter["Body"])["Message"] == "blocked"
    assert subscriber.received.empty()
