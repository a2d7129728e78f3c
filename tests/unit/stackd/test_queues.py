"""Tests of the queue and topic resource types, with the real Zaqar, SQS and SNS APIs."""

from __future__ import annotations

import json
from typing import Any

import pytest

from authd.stack_users import companion_project_id
from core.errors import Unavailable
from tests.support.compute_harness import PROJECTS
from tests.support.orchestration_harness import (
    OrchestrationHarness,
    heat_test_resource,
    resource,
    template_of,
)
from tests.unit.stackd.stack_operations import completed_ids
from tests.unit.stackd.templates import server

OWNER: Any = {"project_id": PROJECTS["demo"], "user_id": "someone"}
QUEUE, TOPIC = {"get_resource": "queue"}, {"get_resource": "topic"}
QUEUE_ARN = {"get_attr": ["queue", "Arn"]}
HOOK = "https://example.com/hook"


def zaqar(site: OrchestrationHarness, method: str, path: str, body: Any = None) -> Any:
    return site.run(site.stackd.messaging.zaqar(OWNER, method, path, body))


def sqs(site: OrchestrationHarness, action: str, **parameters: Any) -> Any:
    return site.run(site.stackd.messaging.sqs(OWNER, action, **parameters))


def sns(site: OrchestrationHarness, action: str, **parameters: Any) -> Any:
    return site.run(site.stackd.messaging.sns(OWNER, action, **parameters))


def bodies(site: OrchestrationHarness, queue: str, owner: Any = OWNER) -> list[Any]:
    path = f"/{queue}/messages?echo=true&limit=20"
    listing = site.run(site.stackd.messaging.zaqar(owner, "GET", path))
    return [message["body"] for message in listing["messages"]]


def queue_names(site: OrchestrationHarness) -> list[str]:
    return [queue["name"] for queue in zaqar(site, "GET", "")["queues"]]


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


def optional_settings(site: OrchestrationHarness, ids: dict[str, str]) -> list[bool]:
    """Return whether each optional property of `everything` is in effect."""
    queue = sqs(site, "GetQueueAttributes", QueueUrl=ids["queue"], AttributeNames=["All"])
    topic = str(sns(site, "GetTopicAttributes", TopicArn=ids["topic"]))
    (push,) = zaqar(site, "GET", "/jobs/subscriptions")["subscriptions"]
    assert push["id"] == ids["push"]
    return [
        queue["Attributes"]["DelaySeconds"] == "5",
        "Policy" in queue["Attributes"],
        "team" in sqs(site, "ListQueueTags", QueueUrl=ids["queue"])["Tags"],
        "'value': 'A'" in topic,
        "__default_policy_ID" not in topic,
        "team" in str(sns(site, "ListTagsForResource", ResourceArn=ids["topic"])),
        len(sns(site, "ListSubscriptionsByTopic", TopicArn=ids["topic"])["Subscriptions"]) == 3,
        "MessageBody" in str(sns(site, "GetSubscriptionAttributes", SubscriptionArn=ids["link"])),
        "a/b" in zaqar(site, "GET", "/jobs"),
        push["subscriber"].endswith("True"),
    ]


@pytest.mark.parametrize("loses_replies", [False, True])
def test_all_types_are_created_updated_in_place_and_deleted(
    site: OrchestrationHarness, loses_replies: bool
) -> None:
    """A lost reply has the same effect as a crash right after the request."""
    seen: set[Any] = set()

    def lose_first_reply(request: Any) -> None:
        if loses_replies and request not in seen:
            seen.add(request)
            raise Unavailable("NoAnswer", "the reply was lost")

    def run(operation: Any, *arguments: Any) -> Any:
        seen.clear()
        site.queues.after_call = lose_first_reply
        result = operation(*arguments)
        site.queues.after_call = lambda _: None
        return result

    ids = completed_ids(site, run(site.make, everything(is_tuned=True)))
    assert ids["queue"].endswith("/work")
    assert ids["hook"].startswith(ids["topic"] + ":")
    assert all(optional_settings(site, ids))
    zaqar(site, "POST", "/jobs/messages", {"messages": [{"body": "kept"}]})
    assert completed_ids(site, run(site.change, everything(is_tuned=False))).items() < ids.items()
    assert not any(optional_settings(site, ids))
    assert bodies(site, "jobs") == ["kept"]
    assert run(site.delete) == "DELETE_COMPLETE"
    assert (queue_names(site), sns(site, "ListTopics").get("Topics") or []) == ([], [])


def test_existing_queues_topics_and_subscriptions_are_left_alone(
    site: OrchestrationHarness,
) -> None:
    zaqar(site, "POST", "/mine/messages", {"messages": [{"body": "kept"}]})
    zaqar(site, "POST", "/mine/subscriptions", {"subscriber": HOOK})
    arn = sns(site, "CreateTopic", Name="mine")["TopicArn"]
    sns(site, "Subscribe", TopicArn=arn, Protocol="https", Endpoint=HOOK)
    site.make(
        template_of(
            a=resource("OS::Zaqar::Queue", name="mine"),
            b=resource("AWS::SQS::Queue", QueueName="mine"),
            c=resource("AWS::SNS::Topic", TopicName="mine"),
            d=resource("OS::Zaqar::Subscription", queue_name="mine", subscriber=HOOK),
            e=resource("AWS::SNS::Subscription", TopicArn=arn, Protocol="https", Endpoint=HOOK),
        )
    )
    reasons = [entry["resource_status_reason"] for entry in site.resources().values()]
    assert ["already exists" in reason for reason in reasons] == [True] * 5
    assert site.delete() == "DELETE_COMPLETE"
    assert bodies(site, "mine") == ["kept"]
    assert len(zaqar(site, "GET", "/mine/subscriptions")["subscriptions"]) == 1
    assert len(sns(site, "ListSubscriptionsByTopic", TopicArn=arn)["Subscriptions"]) == 1


def test_failed_update_keeps_the_messages_of_a_renamed_queue(site: OrchestrationHarness) -> None:
    site.make(template_of(queue=resource("AWS::SQS::Queue", QueueName="old")))
    zaqar(site, "POST", "/old/messages", {"messages": [{"body": "kept"}]})
    renamed = resource("AWS::SQS::Queue", QueueName="new")
    template = template_of(queue=renamed, bad=heat_test_resource("queue", fail=True))
    assert site.change(template, disable_rollback=False)["stack_status"] == "ROLLBACK_COMPLETE"
    assert (queue_names(site), bodies(site, "old")) == (["old"], ["kept"])


def test_signature_is_hidden_from_readers(site: OrchestrationHarness) -> None:
    signed = resource("OS::Zaqar::SignedQueueURL", queue="jobs", methods=["POST"], ttl=600)
    outputs = {name: {"get_attr": ["url", name]} for name in ("signature", "query_str", "paths")}
    site.make(template_of(outputs, url=signed))
    values = site.told()
    assert values["paths"] == ["/v2/queues/jobs/messages"]
    assert f"signature={values['signature']}&" in values["query_str"]
    assert values["signature"].encode() not in site.stack("GET", site.path(), who="demo:reader").raw


def test_event_sink_receives_all_events_in_order(site: OrchestrationHarness) -> None:
    """The sink creates the queue before the stack's own resource for that queue does."""
    sinks = [{"type": "zaqar-queue", "target": name} for name in ("events", "own")]
    template = template_of(queue=resource("OS::Zaqar::Queue", "delay", name="own"))
    template["resources"] |= {"delay": heat_test_resource(action_wait_secs={"create": 5})}
    body = {"stack_name": "one", "template": template, "environment": {"event_sinks": sinks}}
    site.stack("POST", "/stacks", body)
    site.run(site.stack_worker.run_until_idle())
    assert "own" in queue_names(site)
    assert site.made()["stack_status"] == "CREATE_COMPLETE"
    assert site.stack("GET", f"{site.path()}/environment").body["event_sinks"] == sinks
    site.delete()
    events = site.stack("GET", f"{site.path()}/events").body["events"]
    assert [message["id"] for message in bodies(site, "events")] == [item["id"] for item in events]
    assert len(events) == 12
    body["environment"] = {"event_sinks": [{"type": "kafka", "target": "a"}]}
    assert site.stack("POST", "/stacks", body).status == 400


def test_guest_signals_and_receives_deployments_through_zaqar(
    identity: OrchestrationHarness,
) -> None:
    site, messaging = identity, identity.stackd.messaging
    box = server(user_data_format="SOFTWARE_CONFIG", software_config_transport="ZAQAR_MESSAGE")
    by_zaqar = {"signal_transport": "ZAQAR_SIGNAL"}
    template = template_of(
        {"data": {"get_attr": ["wait", "data"]}, "out": {"get_attr": ["deploy", "deploy_stdout"]}},
        box=box,
        deploy=resource("OS::Heat::SoftwareDeployment", server={"get_resource": "box"}, **by_zaqar),
        handle=resource("OS::Heat::WaitConditionHandle", **by_zaqar),
        wait=resource("OS::Heat::WaitCondition", handle={"get_resource": "handle"}, timeout=900),
    )
    site.stack("POST", "/stacks", {"stack_name": "one", "template": template})
    assert site.stack("GET", f"{site.path()}/resources/box/metadata").body == {"metadata": {}}
    assert site.stack("GET", f"{site.path()}/resources/other/metadata").status == 404
    for _ in range(3):  # The server boots, and the deployment starts.
        site.run_until_idle()
        site.look()
    site.run(site.stack_worker.run_until_idle())
    metadata = site.stack("GET", f"{site.path()}/resources/box/metadata").body["metadata"]
    agent = metadata["os-collect-config"]["zaqar"]
    assert agent["project_id"] == companion_project_id(PROJECTS["demo"])
    (deployment,) = bodies(site, agent["queue_id"], agent)[-1]["deployments"]
    inputs = {item["name"].removeprefix("deploy_"): item["value"] for item in deployment["inputs"]}
    site.run(messaging.post(inputs, inputs["queue_id"], [{"deploy_stdout": "done"}], 60))
    handle = json.loads(site.resources()["handle"]["attributes"]["signal"])
    site.run(messaging.post(handle, handle["queue_id"], ["invalid", {"data": "ready"}], 60))
    assert site.made()["stack_status"] == "CREATE_COMPLETE"
    assert site.told() == {"data": '{"1":"ready"}', "out": "done"}
    for name in ("handle", "box/metadata"):
        reply = site.stack("GET", f"{site.path()}/resources/{name}", who="demo:reader")
        assert (reply.status, b"rsw1." in reply.raw) == (200, False)
    assert site.delete() == "DELETE_COMPLETE"
    assert site.run(messaging.users.user_ids(PROJECTS["demo"])) == []
    assert site.run(messaging.zaqar(agent, "GET", ""))["queues"] == []


def test_update_repairs_a_named_topic_whose_creation_failed(site: OrchestrationHarness) -> None:
    def template(endpoint: str) -> dict[str, Any]:
        inline = [{"Protocol": "https", "Endpoint": endpoint}]
        return template_of(topic=resource("AWS::SNS::Topic", TopicName="a", Subscription=inline))

    assert site.make(template("not a URL"))["stack_status"] == "CREATE_FAILED"
    assert len(sns(site, "ListTopics")["Topics"]) == 1
    assert site.change(template(HOOK))["stack_status"] == "UPDATE_COMPLETE"
    (subscription,) = site.queues.subscriptions(PROJECTS["demo"])
    assert subscription.endpoint == HOOK
    assert site.delete() == "DELETE_COMPLETE"
    assert not sns(site, "ListTopics").get("Topics")


def test_queues_are_rejected_until_all_nodes_are_upgraded(
    site: OrchestrationHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(vars(site.stackd.messaging), "is_format_active", lambda: False)
    handle = resource("OS::Heat::WaitConditionHandle", signal_transport="ZAQAR_SIGNAL")
    group = resource("OS::Heat::ResourceGroup", resource_def={"type": "AWS::SQS::Queue"})
    plain = template_of(a=resource("OS::Heat::WaitConditionHandle"))
    sinks = {"event_sinks": [{"type": "zaqar-queue", "target": "events"}]}
    for body in (
        {"template": template_of(a=handle)},
        {"template": template_of(a=group)},
        {"template": plain, "environment": sinks},
    ):
        reply = site.stack("POST", "/stacks", {"stack_name": "one", **body})
        assert (reply.status, b"shared format 5" in reply.raw) == (400, True)
    assert site.make(plain)["stack_status"] == "CREATE_COMPLETE"
