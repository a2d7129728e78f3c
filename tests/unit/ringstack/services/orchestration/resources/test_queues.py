"""Tests of the queue and topic resource types, with the real Zaqar, SQS and SNS APIs."""

from __future__ import annotations

import json
from typing import Any

import pytest

from authd.stack_users import companion_project_id
from core.errors import Unavailable
from tests.support.services.compute_harness import PROJECTS
from tests.support.services.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    template_of,
)
from tests.unit.ringstack.services.orchestration.stack_operations import completed_ids
from tests.unit.ringstack.services.orchestration.templates import server

OWNER: Any = {"project_id": PROJECTS["demo"], "user_id": "someone"}
QUEUE, TOPIC = {"get_resource": "queue"}, {"get_resource": "topic"}
QUEUE_ARN = {"get_attr": ["queue", "Arn"]}
HOOK = "https://example.com/hook"


def zaqar(harness: OrchestrationHarness, method: str, path: str, body: Any = None) -> Any:
    return harness.run(harness.stackd.messaging.zaqar(OWNER, method, path, body))


def sqs(harness: OrchestrationHarness, action: str, **parameters: Any) -> Any:
    return harness.run(harness.stackd.messaging.sqs(OWNER, action, **parameters))


def sns(harness: OrchestrationHarness, action: str, **parameters: Any) -> Any:
    return harness.run(harness.stackd.messaging.sns(OWNER, action, **parameters))


def bodies(harness: OrchestrationHarness, queue: str, owner: Any = OWNER) -> list[Any]:
    path = f"/{queue}/messages?echo=true&limit=20"
    listing = harness.run(harness.stackd.messaging.zaqar(owner, "GET", path))
    return [message["body"] for message in listing["messages"]]


def queue_names(harness: OrchestrationHarness) -> list[str]:
    return [queue["name"] for queue in zaqar(harness, "GET", "")["queues"]]


def everything(*, is_tuned: bool) -> dict[str, Any]:
    """Return a template with all types, in which `is_tuned` sets optional properties."""

    def tuned(**properties: Any) -> dict[str, Any]:
        return properties if is_tuned else {}

    def policy(action: str, target: Any) -> dict[str, Any]:
        statement = {"Effect": "Allow", "Principal": {"AWS": PROJECTS["demo"]}, "Action": action}
        return {"Version": "2012-10-17", "Statement": [statement | {"Resource": target}]}

    tags, jobs = [{"Key": "team", "Value": "a"}], {"get_resource": "jobs"}
    inline = [{"Protocol": "https", "Endpoint": HOOK}]
    return template_of(
        queue=resource("AWS::SQS::Queue", QueueName="work", **tuned(DelaySeconds=5, Tags=tags)),
        topic=resource("AWS::SNS::Topic", **tuned(DisplayName="A", Subscription=inline, Tags=tags)),
        link=resource(
            "AWS::SNS::Subscription",
            TopicArn=TOPIC,
            Protocol="sqs",
            Endpoint=QUEUE_ARN,
            **tuned(FilterPolicy={"a": {"b": ["c"]}}, FilterPolicyScope="MessageBody"),
        ),
        hook=resource(
            "AWS::SNS::Subscription", TopicArn=TOPIC, Protocol="https", Endpoint=HOOK + "2"
        ),
        jobs=resource("OS::Zaqar::Queue", name="jobs", **tuned(metadata={"a/b": 1})),
        push=resource("OS::Zaqar::Subscription", queue_name=jobs, subscriber=HOOK + str(is_tuned)),
        **tuned(
            queue_policy=resource(
                "AWS::SQS::QueuePolicy", Queues=[QUEUE], PolicyDocument=policy("sqs:*", QUEUE_ARN)
            ),
            topic_policy=resource(
                "AWS::SNS::TopicPolicy", Topics=[TOPIC], PolicyDocument=policy("sns:Publish", TOPIC)
            ),
        ),
    )


def optional_settings(harness: OrchestrationHarness, ids: dict[str, str]) -> list[bool]:
    """Return whether each optional property of `everything` is in effect."""
    queue = sqs(harness, "GetQueueAttributes", QueueUrl=ids["queue"], AttributeNames=["All"])
    topic = str(sns(harness, "GetTopicAttributes", TopicArn=ids["topic"]))
    (push,) = zaqar(harness, "GET", "/jobs/subscriptions")["subscriptions"]
    assert push["id"] == ids["push"]
    return [
        queue["Attributes"]["DelaySeconds"] == "5",
        "Policy" in queue["Attributes"],
        "team" in sqs(harness, "ListQueueTags", QueueUrl=ids["queue"])["Tags"],
        "'value': 'A'" in topic,
        "__default_policy_ID" not in topic,
        "team" in str(sns(harness, "ListTagsForResource", ResourceArn=ids["topic"])),
        len(sns(harness, "ListSubscriptionsByTopic", TopicArn=ids["topic"])["Subscriptions"]) == 3,
        "MessageBody"
        in str(sns(harness, "GetSubscriptionAttributes", SubscriptionArn=ids["link"])),
        "a/b" in zaqar(harness, "GET", "/jobs"),
        push["subscriber"].endswith("True"),
    ]


@pytest.mark.parametrize("loses_replies", [False, True])
def test_all_types_are_created_updated_in_place_and_deleted(
    harness: OrchestrationHarness, loses_replies: bool
) -> None:
    """A lost reply has the same effect as a crash right after the request."""
    seen: set[Any] = set()

    def lose_first_reply(request: Any) -> None:
        if loses_replies and request not in seen:
            seen.add(request)
            raise Unavailable("NoAnswer", "the reply was lost")

    def run(operation: Any, *arguments: Any) -> Any:
        seen.clear()
        harness.queues.after_call = lose_first_reply
        result = operation(*arguments)
        harness.queues.after_call = lambda _: None
        return result

    ids = completed_ids(harness, run(harness.create, everything(is_tuned=True)))
    assert ids["queue"].endswith("/work")
    assert ids["hook"].startswith(ids["topic"] + ":")
    assert all(optional_settings(harness, ids))
    zaqar(harness, "POST", "/jobs/messages", {"messages": [{"body": "kept"}]})
    assert (
        completed_ids(harness, run(harness.change, everything(is_tuned=False))).items()
        < ids.items()
    )
    assert not any(optional_settings(harness, ids))
    assert bodies(harness, "jobs") == ["kept"]
    assert run(harness.delete) == "DELETE_COMPLETE"
    assert (queue_names(harness), sns(harness, "ListTopics").get("Topics") or []) == ([], [])


def test_existing_queues_topics_and_subscriptions_are_left_alone(
    harness: OrchestrationHarness,
) -> None:
    zaqar(harness, "POST", "/mine/messages", {"messages": [{"body": "kept"}]})
    zaqar(harness, "POST", "/mine/subscriptions", {"subscriber": HOOK})
    arn = sns(harness, "CreateTopic", Name="mine")["TopicArn"]
    sns(harness, "Subscribe", TopicArn=arn, Protocol="https", Endpoint=HOOK)
    harness.create(
        template_of(
            a=resource("OS::Zaqar::Queue", name="mine"),
            b=resource("AWS::SQS::Queue", QueueName="mine"),
            c=resource("AWS::SNS::Topic", TopicName="mine"),
            d=resource("OS::Zaqar::Subscription", queue_name="mine", subscriber=HOOK),
            e=resource("AWS::SNS::Subscription", TopicArn=arn, Protocol="https", Endpoint=HOOK),
        )
    )
    reasons = [entry["resource_status_reason"] for entry in harness.resources().values()]
    assert ["already exists" in reason for reason in reasons] == [True] * 5
    assert harness.delete() == "DELETE_COMPLETE"
    assert bodies(harness, "mine") == ["kept"]
    assert len(zaqar(harness, "GET", "/mine/subscriptions")["subscriptions"]) == 1
    assert len(sns(harness, "ListSubscriptionsByTopic", TopicArn=arn)["Subscriptions"]) == 1


def test_failed_update_keeps_the_messages_of_a_renamed_queue(harness: OrchestrationHarness) -> None:
    harness.create(template_of(queue=resource("AWS::SQS::Queue", QueueName="old")))
    zaqar(harness, "POST", "/old/messages", {"messages": [{"body": "kept"}]})
    renamed = resource("AWS::SQS::Queue", QueueName="new")
    template = template_of(queue=renamed, bad=heat_test_resource("queue", fail=True))
    assert harness.change(template, disable_rollback=False)["stack_status"] == "ROLLBACK_COMPLETE"
    assert (queue_names(harness), bodies(harness, "old")) == (["old"], ["kept"])


def test_signature_is_hidden_from_readers(harness: OrchestrationHarness) -> None:
    signed = resource("OS::Zaqar::SignedQueueURL", queue="jobs", methods=["POST"], ttl=600)
    outputs = {name: {"get_attr": ["url", name]} for name in ("signature", "query_str", "paths")}
    harness.create(template_of(outputs, url=signed))
    values = harness.outputs()
    assert values["paths"] == ["/v2/queues/jobs/messages"]
    assert f"signature={values['signature']}&" in values["query_str"]
    assert (
        values["signature"].encode()
        not in harness.stack("GET", harness.path(), who="demo:reader").raw
    )


def test_event_sink_receives_all_events_in_order(harness: OrchestrationHarness) -> None:
    """The sink creates the queue before the stack's own resource for that queue does."""
    sinks = [{"type": "zaqar-queue", "target": name} for name in ("events", "own")]
    template = template_of(queue=resource("OS::Zaqar::Queue", "delay", name="own"))
    template["resources"] |= {"delay": heat_test_resource(action_wait_secs={"create": 5})}
    body = {"stack_name": "one", "template": template, "environment": {"event_sinks": sinks}}
    harness.stack("POST", "/stacks", body)
    harness.run(harness.stack_worker.run_until_idle())
    assert "own" in queue_names(harness)
    assert harness.wait_for_stack()["stack_status"] == "CREATE_COMPLETE"
    assert harness.stack("GET", f"{harness.path()}/environment").body["event_sinks"] == sinks
    harness.delete()
    events = harness.stack("GET", f"{harness.path()}/events").body["events"]
    assert [message["id"] for message in bodies(harness, "events")] == [
        item["id"] for item in events
    ]
    assert len(events) == 12
    body["environment"] = {"event_sinks": [{"type": "kafka", "target": "a"}]}
    assert harness.stack("POST", "/stacks", body).status == 400


def test_guest_signals_and_receives_deployments_through_zaqar(
    identity: OrchestrationHarness,
) -> None:
    harness, messaging = identity, identity.stackd.messaging
    box = server(user_data_format="SOFTWARE_CONFIG", software_config_transport="ZAQAR_MESSAGE")
    by_zaqar = {"signal_transport": "ZAQAR_SIGNAL"}
    template = template_of(
        {"data": {"get_attr": ["wait", "data"]}, "out": {"get_attr": ["deploy", "deploy_stdout"]}},
        box=box,
        deploy=resource("OS::Heat::SoftwareDeployment", server={"get_resource": "box"}, **by_zaqar),
        handle=resource("OS::Heat::WaitConditionHandle", **by_zaqar),
        wait=resource("OS::Heat::WaitCondition", handle={"get_resource": "handle"}, timeout=900),
    )
    harness.stack("POST", "/stacks", {"stack_name": "one", "template": template})
    assert harness.stack("GET", f"{harness.path()}/resources/box/metadata").body == {"metadata": {}}
    assert harness.stack("GET", f"{harness.path()}/resources/other/metadata").status == 404
    for _ in range(3):  # The server boots, and the deployment starts.
        harness.run_until_idle()
        harness.reconcile()
    harness.run(harness.stack_worker.run_until_idle())
    metadata = harness.stack("GET", f"{harness.path()}/resources/box/metadata").body["metadata"]
    agent = metadata["os-collect-config"]["zaqar"]
    assert agent["project_id"] == companion_project_id(PROJECTS["demo"])
    (deployment,) = bodies(harness, agent["queue_id"], agent)[-1]["deployments"]
    inputs = {item["name"].removeprefix("deploy_"): item["value"] for item in deployment["inputs"]}
    harness.run(messaging.post(inputs, inputs["queue_id"], [{"deploy_stdout": "done"}], 60))
    handle = json.loads(harness.resources()["handle"]["attributes"]["signal"])
    harness.run(messaging.post(handle, handle["queue_id"], ["invalid", {"data": "ready"}], 60))
    assert harness.wait_for_stack()["stack_status"] == "CREATE_COMPLETE"
    assert harness.outputs() == {"data": '{"1":"ready"}', "out": "done"}
    for name in ("handle", "box/metadata"):
        reply = harness.stack("GET", f"{harness.path()}/resources/{name}", who="demo:reader")
        assert (reply.status, b"rsw1." in reply.raw) == (200, False)
    assert harness.delete() == "DELETE_COMPLETE"
    assert harness.run(messaging.users.user_ids(PROJECTS["demo"])) == []
    assert harness.run(messaging.zaqar(agent, "GET", ""))["queues"] == []


def test_update_repairs_a_named_topic_whose_creation_failed(harness: OrchestrationHarness) -> None:
    def template(endpoint: str) -> dict[str, Any]:
        inline = [{"Protocol": "https", "Endpoint": endpoint}]
        return template_of(topic=resource("AWS::SNS::Topic", TopicName="a", Subscription=inline))

    assert harness.create(template("not a URL"))["stack_status"] == "CREATE_FAILED"
    assert len(sns(harness, "ListTopics")["Topics"]) == 1
    assert harness.change(template(HOOK))["stack_status"] == "UPDATE_COMPLETE"
    (subscription,) = harness.queues.subscriptions(PROJECTS["demo"])
    assert subscription.endpoint == HOOK
    assert harness.delete() == "DELETE_COMPLETE"
    assert not sns(harness, "ListTopics").get("Topics")


def test_queues_are_rejected_until_all_nodes_are_upgraded(
    harness: OrchestrationHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(vars(harness.stackd.messaging), "is_format_active", lambda: False)
    handle = resource("OS::Heat::WaitConditionHandle", signal_transport="ZAQAR_SIGNAL")
    group = resource("OS::Heat::ResourceGroup", resource_def={"type": "AWS::SQS::Queue"})
    plain = template_of(a=resource("OS::Heat::WaitConditionHandle"))
    sinks = {"event_sinks": [{"type": "zaqar-queue", "target": "events"}]}
    for body in (
        {"template": template_of(a=handle)},
        {"template": template_of(a=group)},
        {"template": plain, "environment": sinks},
    ):
        reply = harness.stack("POST", "/stacks", {"stack_name": "one", **body})
        assert (reply.status, b"shared format 5" in reply.raw) == (400, True)
    assert harness.create(plain)["stack_status"] == "CREATE_COMPLETE"
