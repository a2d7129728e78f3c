"""The workload of SQS, SNS, Zaqar and bucket notifications."""

from __future__ import annotations

import json
import uuid
from typing import Any

from tests.lifecycle.clients import TIMEOUT_S
from tests.lifecycle.tenant import State, Tenant, new_secret
from tests.lifecycle.waiting import until

QUEUES = "/messaging/v2/queues"
CLIENT_ID = str(uuid.uuid4())


def create_queues(tenant: Tenant) -> State:
    """Fill a FIFO queue and a Zaqar queue, and route a bucket's events through a topic."""
    sqs, sns, s3 = map(tenant.aws, ("sqs", "sns", "s3"))
    fifo = {"FifoQueue": "true", "ContentBasedDeduplication": "true"}
    sqs.create_queue(QueueName="orders.fifo", Attributes=fifo)
    url = sqs.create_queue(QueueName="uploads")["QueueUrl"]
    queue = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]
    topic = {"TopicArn": sns.create_topic(Name="uploads")["TopicArn"]}
    raw = {"RawMessageDelivery": "true"}
    sns.subscribe(**topic, Protocol="sqs", Endpoint=queue["QueueArn"], Attributes=raw)
    bucket = f"{tenant.name}-inbox"
    s3.create_bucket(Bucket=bucket)
    rules = {"TopicConfigurations": [{**topic, "Events": ["s3:ObjectCreated:*"]}]}
    s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration=rules)
    return {"bucket": bucket, "queued": _send(tenant)}


def _send(tenant: Tenant) -> list[str]:
    """Send the same messages to the FIFO queue and the Zaqar queue, and return their bodies."""
    sqs, bodies = tenant.aws("sqs"), [new_secret() for _ in range(3)]
    url = sqs.get_queue_url(QueueName="orders.fifo")["QueueUrl"]
    for body in bodies:
        sqs.send_message(QueueUrl=url, MessageBody=body, MessageGroupId="customer")
    messages = [{"body": body, "ttl": 86_400} for body in bodies]
    tenant.api.call(
        "POST", f"{QUEUES}/builds/messages", {"messages": messages}, Client_ID=CLIENT_ID
    )
    return bodies


def _consume(sqs: Any, name: str) -> list[str]:
    url = sqs.get_queue_url(QueueName=name)["QueueUrl"]
    assert url.startswith("https://")
    response = sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10, WaitTimeSeconds=5)
    messages = response.get("Messages", [])
    for message in messages:
        sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
    return [message["Body"] for message in messages]


def pop_messages(tenant: Tenant, queue: str) -> list[Any]:
    """Delete the messages of a Zaqar queue, and return their bodies."""
    response = tenant.api.call("DELETE", f"{QUEUES}/{queue}/messages?pop=10", Client_ID=CLIENT_ID)
    return [message["body"] for message in response["messages"]]


def verify_queues(tenant: Tenant, state: State) -> None:
    """Receive the previous stage's messages in order, and the event of a write on every node."""
    sqs = tenant.endpoints[0].aws("sqs", tenant.access_key)
    assert _consume(sqs, "orders.fifo") == state["queued"]
    assert pop_messages(tenant, "builds") == state["queued"]
    state["queued"] = _send(tenant)
    pending = {new_secret(): endpoint for endpoint in tenant.endpoints}
    for key, endpoint in pending.items():
        endpoint.aws("s3", tenant.access_key).put_object(Bucket=state["bucket"], Key=key)

    def has_all_events() -> bool:
        for body in _consume(sqs, "uploads"):
            for record in json.loads(body).get("Records", []):
                pending.pop(record["s3"]["object"]["key"], None)  # An event can arrive twice.
        return not pending

    until(has_all_events, "the delivery of the bucket's events", TIMEOUT_S)
