"""Stacks with queues, topics and bucket notifications on a real cloud."""

from __future__ import annotations

import json
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ClientError
from keystoneauth1.identity import v3
from keystoneauth1.session import Session

from authd.stack_users import companion_project_id
from tests.api.sdk_clients import aws_client
from tests.support import load_clock
from tests.support.running_cloud import RunningCloud
from tests.support.services.orchestration_harness import resource, template_of

pytestmark = [pytest.mark.slow, pytest.mark.long]
TEMPLATE = Path(__file__).parents[3] / "docs" / "examples" / "messaging.yaml"
WAIT = {"StackName": "uploads", "WaiterConfig": {"Delay": 1, "MaxAttempts": 120}}


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    running = RunningCloud(tmp_path_factory.mktemp("stack-queues") / "data")
    running.up("--devices", "1")
    yield running
    running.end()


def next_event(sqs: Any, url: str) -> tuple[str, str]:
    """Return the name and the object key of the next bucket event, skipping test events."""
    while True:
        (message,) = sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"]
        sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
        for record in json.loads(message["Body"]).get("Records", ()):
            return record["eventName"], record["s3"]["object"]["key"]


def test_template_with_all_aws_messaging_types_is_created_used_updated_and_deleted(
    cloud: RunningCloud,
) -> None:
    cfn, sqs, sns, s3 = (aws_client(cloud, name) for name in ("cloudformation", "sqs", "sns", "s3"))
    cfn.create_stack(StackName="uploads", TemplateBody=TEMPLATE.read_text())
    cfn.get_waiter("stack_create_complete").wait(**WAIT)
    (stack,) = cfn.describe_stacks(StackName="uploads")["Stacks"]
    outputs = {output["OutputKey"]: output["OutputValue"] for output in stack["Outputs"]}
    url = outputs["QueueUrl"]
    assert url in sqs.list_queues()["QueueUrls"]
    (subscription,) = sns.list_subscriptions_by_topic(TopicArn=outputs["TopicArn"])["Subscriptions"]
    assert subscription["SubscriptionArn"] == outputs["SubscriptionArn"]
    for key in ("other/a", "incoming/a"):
        s3.put_object(Bucket="uploads", Key=key, Body=b"a")
    assert next_event(sqs, url) == ("ObjectCreated:Put", "incoming/a")

    s3.delete_object(Bucket="uploads", Key="incoming/a")  # This event must survive the update.
    values = {"Prefix": "other/", "VisibilityTimeout": "90"}
    parameters = [{"ParameterKey": key, "ParameterValue": value} for key, value in values.items()]
    cfn.update_stack(StackName="uploads", UsePreviousTemplate=True, Parameters=parameters)
    cfn.get_waiter("stack_update_complete").wait(**WAIT)
    attributes = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]
    assert attributes["VisibilityTimeout"] == "90"
    assert json.loads(attributes["RedrivePolicy"])["maxReceiveCount"] == 5
    assert outputs["TopicArn"] in attributes["Policy"]
    assert next_event(sqs, url) == ("ObjectRemoved:Delete", "incoming/a")
    s3.put_object(Bucket="uploads", Key="other/a", Body=b"b")
    assert next_event(sqs, url) == ("ObjectCreated:Put", "other/a")

    s3.delete_object(Bucket="uploads", Key="other/a")
    cfn.delete_stack(StackName="uploads")
    cfn.get_waiter("stack_delete_complete").wait(**WAIT)
    assert "QueueUrls" not in sqs.list_queues()
    assert (sns.list_topics()["Topics"], s3.list_buckets()["Buckets"]) == ([], [])


def test_bucket_policy_obeys_the_access_block_and_never_removes_another_policy(
    cloud: RunningCloud,
) -> None:
    cfn, s3 = aws_client(cloud, "cloudformation"), aws_client(cloud, "s3")
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    public = {"Statement": [statement | {"Resource": "arn:aws:s3:::site/*"}]}

    def apply(action: str, *, is_blocked: bool, policy: str = "") -> str:
        block = {"PublicAccessBlockConfiguration": {"BlockPublicPolicy": True}}
        bucket = {"BucketName": "site"} | (block if is_blocked else {})
        resources = {"Site": {"Type": "AWS::S3::Bucket", "Properties": bucket}}
        if policy:
            properties = {"Bucket": {"Ref": "Site"}, "PolicyDocument": public}
            resources[policy] = {"Type": "AWS::S3::BucketPolicy", "Properties": properties}
        getattr(cfn, action)(StackName="site", TemplateBody=json.dumps({"Resources": resources}))
        deadline = load_clock.now_s() + 60
        while "PROGRESS" in (
            status := cfn.describe_stacks(StackName="site")["Stacks"][0]["StackStatus"]
        ):
            assert load_clock.now_s() < deadline
        return str(status)

    rolled_back = "UPDATE_ROLLBACK_COMPLETE"
    assert apply("create_stack", is_blocked=True) == "CREATE_COMPLETE"
    assert apply("update_stack", is_blocked=True, policy="First") == rolled_back
    assert apply("update_stack", is_blocked=False, policy="First") == "UPDATE_COMPLETE"
    assert apply("update_stack", is_blocked=False, policy="Renamed") == rolled_back
    assert s3.get_bucket_policy_status(Bucket="site")["PolicyStatus"]["IsPublic"]
    assert apply("update_stack", is_blocked=False) == "UPDATE_COMPLETE"
    with pytest.raises(ClientError, match="NoSuchBucketPolicy"):
        s3.get_bucket_policy(Bucket="site")
    s3.put_bucket_policy(Bucket="site", Policy=json.dumps(public))
    assert apply("update_stack", is_blocked=False, policy="First") == rolled_back
    assert s3.get_bucket_policy_status(Bucket="site")["PolicyStatus"]["IsPublic"]
    cfn.delete_stack(StackName="site")
    cfn.get_waiter("stack_delete_complete").wait(**WAIT | {"StackName": "site"})


def test_stack_user_can_use_only_its_own_queue(cloud: RunningCloud) -> None:
    env = cloud.env
    names = {name: env[f"OS_{name.upper()}"] for name in ("auth_url", "username", "password")}
    domains = dict.fromkeys(("user_domain_name", "project_domain_name"), "Default")
    admin = Session(v3.Password(**names, **domains, project_name=env["OS_PROJECT_NAME"]))
    stacks = f"{admin.get_endpoint(service_type='orchestration')}/stacks"
    handle = resource("OS::Heat::WaitConditionHandle", signal_transport="ZAQAR_SIGNAL")
    outputs = {name: {"get_attr": [name, "signal"]} for name in ("first", "second")}
    template = template_of(outputs, first=handle, second=handle)
    admin.post(stacks, json={"stack_name": "signals", "template": template})
    deadline = load_clock.now_s() + 60
    while (stack := admin.get(f"{stacks}/signals").json()["stack"])["stack_status"] != (
        "CREATE_COMPLETE"
    ):
        assert load_clock.now_s() < deadline, stack["stack_status_reason"]
    guest_login, other = (json.loads(output["output_value"]) for output in stack["outputs"])
    login = {name: guest_login[name] for name in ("auth_url", "user_id", "password", "project_id")}
    guest = Session(v3.Password(**login))

    def status(service: str, method: str, path: str, body: Any = None) -> int:
        url, headers = guest.get_endpoint(service_type=service), {"Client-ID": str(uuid.uuid4())}
        return guest.request(
            url + path, method, json=body, headers=headers, raise_exc=False
        ).status_code

    signal = {"messages": [{"body": {}}]}
    assert (
        status("messaging", "POST", f"/v2/queues/{guest_login['queue_id']}/messages", signal) == 201
    )
    denied = (
        ("messaging", "POST", f"/v2/queues/{other['queue_id']}/messages", signal),
        ("messaging", "GET", f"/v2/queues/{other['queue_id']}/messages"),
        ("messaging", "GET", "/v2/queues"),
        ("messaging", "POST", f"/v2/queues/{guest_login['queue_id']}/subscriptions", {}),
        ("network", "GET", "/v2.0/networks"),
        ("orchestration", "POST", "/stacks", {"stack_name": "a", "template": template}),
        ("network", "POST", "/v2.0/networks", {"network": {}}),
        ("block-storage", "POST", "/volumes", {"volume": {"size": 1}}),
        ("image", "POST", "/v2/images", {}),
        (
            "compute",
            "POST",
            "/os-server-groups",
            {"server_group": {"name": "a", "policies": ["affinity"]}},
        ),
        ("alarming", "POST", "/v2/alarms", {"name": "a", "type": "event", "event_rule": {}}),
        ("metric", "POST", "/v1/metric", {"archive_policy_name": "low"}),
    )
    assert [request[:3] for request in denied if status(*request) != 403] == []
    assert status("object-store", "PUT", "/container") == 401

    # S3 accepts a token only for the notification configuration, with the token's permissions.
    aws_client(cloud, "s3").create_bucket(Bucket="private")
    bucket, empty = f"{env['AWS_ENDPOINT_URL']}/private", "<NotificationConfiguration/>"
    for session, query, expected in (
        (admin, "?notification", 200),
        (guest, "?notification", 403),
        (admin, "/object", 403),
    ):
        assert session.put(bucket + query, data=empty, raise_exc=False).status_code == expected
    aws_client(cloud, "s3").delete_bucket(Bucket="private")

    # Deleting a project deletes its companion project, with the queues of its stack users.
    projects = f"{login['auth_url']}/projects"
    project_id = admin.post(projects, json={"project": {"name": "gone"}}).json()["project"]["id"]
    (role,) = admin.get(f"{login['auth_url']}/roles?name=member").json()["roles"]
    admin.put(f"{projects}/{project_id}/users/{admin.get_user_id()}/roles/{role['id']}")
    member = Session(v3.Password(**names, user_domain_name="Default", project_id=project_id))
    stacks = f"{member.get_endpoint(service_type='orchestration')}/stacks"
    member.post(stacks, json={"stack_name": "signals", "template": template})
    messaging = admin.get_endpoint(service_type="messaging")
    quotas = f"{messaging}/v2/quotas/{companion_project_id(project_id)}"

    def wait_for_queues(count: int) -> None:
        deadline = load_clock.now_s() + 60
        while admin.get(quotas).json()["quotas"]["queues"]["in_use"] != count:
            assert load_clock.now_s() < deadline

    wait_for_queues(2)
    admin.delete(f"{projects}/{project_id}")
    wait_for_queues(0)
