"""Permission to read, by role or by ACL, reveals no secret and allows no change in any API."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest

from ringstack.services.spark.tables import job_run
from tests.access.matrix import READER_ROWS
from tests.access.tenants import Tenants
from tests.access.victim_resources import PLACEHOLDER
from tests.support.services.console_harness import ConsoleUser

CANARY = "CANARY"
SECRETS = "/key-manager/v1/secrets"
TEMPLATE = {
    "resources": {
        "password": {
            "type": "OS::Heat::RandomString",
            "properties": {"length": 8, "character_sequences": [{"sequence": "Z"}]},
        },
        "config": {"type": "OS::Heat::SoftwareConfig", "properties": {"config": CANARY}},
        "secret": {"type": "OS::Barbican::Secret", "properties": {"payload": CANARY}},
    },
    "outputs": {"password": {"value": {"get_attr": ["password", "value"]}}},
}


class Project(NamedTuple):
    harness: Tenants
    id: str
    member: str
    reader: str


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Project]:
    harness = Tenants(tmp_path_factory.mktemp("readers"))
    project_id = harness.create("project")
    yield Project(
        harness, project_id, harness.user(project_id)[1], harness.user(project_id, "reader")[1]
    )
    harness.close()


@pytest.fixture(scope="module")
def things(project: Project) -> dict[str, str]:
    """Create the resources that `reader.yaml` names."""
    harness, queue = project.harness, "/messaging/v2/queues/q"

    def post(path: str, body: Any = None, headers: Any = None) -> Any:
        return harness.ok(project.member, "POST", path, body, headers)

    messages = post(f"{queue}/messages", {"messages": [{"body": CANARY}] * 2})["resources"]
    claim = harness.call(project.member, "POST", f"{queue}/claims?limit=1", {}).headers["location"]
    options = {"post_headers": {"Authorization": CANARY}}
    post(f"{queue}/subscriptions", {"subscriber": "https://example.com/", "options": options})
    signal = {"subscriber": f"https://example.com/signal/rsw1.{CANARY}"}
    post("/messaging/v2/queues/signals/subscriptions", signal)
    settings = [{"classification": "spark-defaults", "properties": {"spark.password": CANARY}}]
    application = {"type": "SPARK", "releaseLabel": "emr-7.5.0", "runtimeConfiguration": settings}
    created = post("/emr-serverless/applications", application | {"clientToken": "a"})
    submit = {
        "entryPoint": "s3://a/b",
        "entryPointArguments": [CANARY],
        "sparkSubmitParameters": CANARY,
    }
    harness.insert(
        job_run,
        id="run",
        project_id=project.id,
        application_id=created["applicationId"],
        state="FAILED",
        phase="done",
        details=CANARY,
        updated_us=harness.env.wall_us(),
        settings={
            "executionRole": "role",
            "jobDriver": {"sparkSubmit": submit},
            "configurationOverrides": {"applicationConfiguration": settings},
        },
        plan={"servers": [{"guest_id": "g"}], "log_uri": ""},
        output={name: {"text": CANARY, "end": 6} for name in ("stdout", "stderr")},
    )
    secret = post(SECRETS, {"payload": CANARY, "payload_content_type": "text/plain"})["secret_ref"]
    private = post(SECRETS, {"name": CANARY})["secret_ref"][-36:]
    harness.ok(
        project.member, "PUT", f"{SECRETS}/{private}/acl", {"read": {"project-access": False}}
    )
    config = post(
        f"/orchestration/v1/{project.id}/software_configs", {"name": "c", "config": CANARY}
    )
    action = f"zaqar://?queue_name=q&project_id={project.id}&signature={CANARY}&expires=a&paths=a&methods=a"
    post(
        "/alarming/v2/alarms",
        {"name": "a", "type": "event", "event_rule": {}, "ok_actions": [action]},
    )
    account = f"objects:/v1/AUTH_{project.id}"
    post(account, None, {"X-Account-Meta-Temp-URL-Key": CANARY})
    harness.ok(
        project.member, "PUT", f"{account}/c", None, {"X-Container-Meta-Temp-URL-Key": CANARY}
    )
    return {
        "project": project.id,
        "message": messages[0].rpartition("/")[2],
        "claim": claim.rpartition("/")[2],
        "application": created["applicationId"],
        "run": "run",
        "secret": secret[-36:],
        "private_secret": private,
        "config": config["software_config"]["id"],
        "stack": harness.stack(project.member, project.id, TEMPLATE, files={"boot.sh": CANARY}),
    }


@pytest.mark.parametrize("row", READER_ROWS)
def test_reader_gets_no_secret(project: Project, things: dict[str, str], row: str) -> None:
    method, target = PLACEHOLDER.sub(lambda match: things[match[1]], row).split()

    def has_secret(token: str) -> bool:
        reply = project.harness.call(token, method, target)
        assert reply.status in {200, 204, 403}, reply
        return any(secret in str(reply) for secret in (CANARY, "ZZZZZZZZ"))

    assert (has_secret(project.member), has_secret(project.reader)) == (True, False)


def test_console_shows_a_reader_no_job_output(project: Project, things: dict[str, str]) -> None:
    browser = ConsoleUser(project.harness, "", "")
    for browser.token, is_shown in ((project.member, True), (project.reader, False)):
        page = browser.get(f"/console/spark-job/{things['application']}/run")
        assert page.status == 200, page.text
        assert (CANARY in page.main) == is_shown


def test_listed_arn_does_not_end_a_subscription(project: Project) -> None:
    harness, url = project.harness, "https://example.com/sns"
    topic = harness.sns(project.member, "CreateTopic", Name="t")["TopicArn"]
    harness.sns(project.member, "Subscribe", TopicArn=topic, Protocol="https", Endpoint=url)
    harness.sns(
        "", "ConfirmSubscription", TopicArn=topic, Token=harness.deliveries_to(url)[0]["Token"]
    )
    (listed,) = harness.sns(project.reader, "ListSubscriptions")["Subscriptions"]
    target = f"/sns/?Action=Unsubscribe&SubscriptionArn={listed['SubscriptionArn']}"
    for token, query in ((project.reader, ""), ("", ""), ("", "&Token=00")):
        assert harness.call(token, "GET", target + query).status == 403
    assert harness.sns(project.reader, "ListSubscriptions")["Subscriptions"] == [listed]


def test_listed_subscription_hides_the_secret_of_a_signal_url(project: Project) -> None:
    harness, url = project.harness, f"https://example.com/signal/rsw1.{CANARY}"
    topic = harness.sns(project.member, "CreateTopic", Name="signals")["TopicArn"]
    harness.sns(project.member, "Subscribe", TopicArn=topic, Protocol="https", Endpoint=url)
    for token, is_shown in ((project.member, True), (project.reader, False)):
        assert (
            CANARY in str(harness.sns(token, "ListSubscriptionsByTopic", TopicArn=topic))
        ) == is_shown
    harness.sns(project.member, "DeleteTopic", TopicArn=topic)


def test_read_acl_of_a_private_secret_allows_no_change(project: Project) -> None:
    harness, (user, token) = project.harness, project.harness.user(project.id)
    path = f"{SECRETS}/{harness.ok(project.member, 'POST', SECRETS, {})['secret_ref'][-36:]}"
    harness.ok(
        project.member, "PUT", f"{path}/acl", {"read": {"project-access": False, "users": [user]}}
    )
    harness.ok(token, "GET", path)
    for request in (
        ("PUT", path, b"payload", {"Content-Type": "text/plain"}),
        ("PUT", f"{path}/metadata", {"metadata": {"a": "b"}}),
        ("PATCH", f"{path}/acl", {"read": {"project-access": True}}),
        ("DELETE", f"{path}/acl"),
        ("DELETE", path),
    ):
        assert harness.call(token, *request).status == 403, request


def test_get_of_a_reader_allocates_no_network(project: Project) -> None:
    harness, admin = project.harness, project.harness.admin_token
    network = {"name": "public", "router:external": True, "is_default": True}
    harness.ok(admin, "POST", "/network/v2.0/networks", {"network": network})
    pool = {"name": "p", "prefixes": ["10.0.0.0/16"], "default_prefixlen": 24}
    harness.ok(
        admin,
        "POST",
        "/network/v2.0/subnetpools",
        {"subnetpool": pool | {"is_default": True, "shared": True}},
    )
    path = f"/network/v2.0/auto-allocated-topology/{project.id}"
    harness.ok(project.reader, "GET", f"{path}?fields=dry-run")
    assert harness.call(project.reader, "GET", path).status == 403
    assert harness.ok(project.member, "GET", path) == harness.ok(project.reader, "GET", path)
