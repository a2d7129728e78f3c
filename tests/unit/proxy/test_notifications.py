"""Tests of bucket notifications, from both object APIs to a queue daemon's engine."""

from __future__ import annotations

import asyncio
import json
from functools import partial

import pytest

from core.auth.identity import Identity as Verified
from core.auth.identity_wire import PrincipalName
from core.observability.request_scope import RequestScope
from proxy.archive_names import ARCHIVE
from proxy.archiving_store import ArchivingStore
from proxy.caller import AccessKey, caller_of
from proxy.notification import rules
from proxy.notification.notifier import Notifier
from proxy.notification.store import NotifyingStore
from proxy.s3.app import S3Api
from proxy.swift.app import SwiftApi
from queued.engine import queues, subscriptions
from queued.engine.records import Queue, Subscription, Topic
from store.record import Draft
from store.versions import ATTRIBUTE as VERSIONING
from store.versions import ENABLED
from tests.support.encrypted_store import encrypted
from tests.support.internal_queues import REGION, InternalQueues
from tests.support.queue_engine import create_queue
from tests.unit.proxy.harness import Harness, Reply, allow, object_name, policy_document
from tests.unit.proxy.mutations import MUTATIONS, S3_OBJECTS, SWIFT
from tests.unit.proxy.test_authorisation import NUMBERS, OWN
from tests.unit.proxy.test_mutation_matrix import prepare

QUEUE = f"arn:aws:sqs:{REGION}:{NUMBERS[OWN]}:events"
TOPIC = f"arn:aws:sns:{REGION}:{NUMBERS[OWN]}:events"
FOREIGN = f"arn:aws:sqs:{REGION}:{NUMBERS['AUTH_partner']}:events"
CREATED, REMOVED = "s3:ObjectCreated:*", "s3:ObjectRemoved:*"
SKIP = {"x-amz-skip-destination-validation": "true"}


class NotifyingHarness(Harness):
    """A harness whose project has the queue `events`."""

    notifier = None

    def rebuild_apis(self) -> None:
        if self.notifier is None:
            self.gate.numbers, self.gate.ids_of = NUMBERS, self._project_ids
            self.run(self._start_queues())
        notifying = NotifyingStore(self.memory, self.env, self.notifier)
        archiving = ArchivingStore(notifying, self.env, before_restore=self.notifier.check_ready)
        self.store = archiving.copy_store = encrypted(archiving, self.env)
        self._s3 = S3Api(self.store, self.env, self.gate)
        self._s3.notifier = self.notifier
        self._swift = SwiftApi(self.store, self.env, self.gate)

    async def _start_queues(self) -> None:
        self.queues = InternalQueues(self.env, self.gate)
        self.project = self.queues.service.project("own")
        self.notifier = Notifier(self.env, self.memory, self.queues, REGION)
        await create_queue(self.project, "events")

    async def _project_ids(self, names: tuple[PrincipalName, ...]):
        ids = {number: (account.removeprefix("AUTH_"),) for account, number in NUMBERS.items()}
        return {name.text: ids[name.account] for name in names if name.account in ids}

    async def _send(self, api, request, headers, body: bytes) -> Reply:
        self.allows_server_errors = self.queues.is_down or self.allows_server_errors
        with RequestScope(request.context, "10.1.2.3"):
            return await super()._send(api, request, headers, body)

    def notify(self, *configurations: str, headers=None, who="owner") -> Reply:
        body = f"<NotificationConfiguration>{''.join(configurations)}</NotificationConfiguration>"
        return self.s3("PUT", "bkt?notification", headers, body.encode(), who)

    def messages(self, project="own", queue="events") -> list[dict]:
        return self.run(self.queues.drain(project, queue))

    def events(self) -> list[tuple[str, dict]]:
        """Return the name and the object of each new event."""
        records = [message["Records"][0] for message in self.messages()]
        return [(record["eventName"], record["s3"]["object"]) for record in records]


@pytest.fixture
def cloud():
    with asyncio.Runner() as runner:
        yield NotifyingHarness(runner)


def rule(*events: str, arn=QUEUE, name="", **filters: str) -> str:
    kind = "Topic" if ":sns:" in arn else "Queue"
    markup = f"<Id>{name}</Id><{kind}>{arn}</{kind}>"
    markup += "".join(f"<Event>{event}</Event>" for event in events or (CREATED, REMOVED))
    entries = "".join(
        f"<FilterRule><Name>{side}</Name><Value>{value}</Value></FilterRule>"
        for side, value in filters.items()
    )
    markup += entries and f"<Filter><S3Key>{entries}</S3Key></Filter>"
    return f"<{kind}Configuration>{markup}</{kind}Configuration>"


def expected_event(name: str, *, versioned: bool) -> str | None:
    """Return the event of a row of the mutation matrix, or None if it writes no object."""
    row = MUTATIONS[name]
    if row.actions.startswith("DeleteObject") and "Tagging" not in row.actions:
        return rules.MARKER_CREATED if versioned and not row.purges else rules.DELETE
    if "form" in name:
        return rules.POST
    if row.route in {"CopyObject", "POST object"} or name.startswith(("swift copy", "swift rest")):
        return rules.COPY
    names = {"PutObject": rules.PUT, "PUT object": rules.PUT}
    return (names | {"CompleteMultipartUpload": rules.COMPLETE}).get(row.route)


OBJECT_ROWS = [f"s3 {name}" for name in S3_OBJECTS] + [
    f"swift {name}"
    for name in SWIFT
    if ", delete" not in name and expected_event(f"swift {name}", versioned=False)
]


@pytest.mark.parametrize("versioned", [False, True])
@pytest.mark.parametrize("name", OBJECT_ROWS)
def test_every_write_has_an_event(cloud, name, versioned):
    state = prepare(cloud, {VERSIONING: ENABLED} if versioned else {})
    assert cloud.notify(rule(), headers=SKIP).status == 200
    status, event = MUTATIONS[name].send(state), expected_event(name, versioned=versioned)
    expected = [(event, "k")] if event and status < 300 else []
    assert [(name, subject["key"]) for name, subject in cloud.events()] == expected
    assert status < 300 or event is None or name == "swift post manifest"


@pytest.mark.parametrize(
    ("name", "versioned"),
    [
        (name, versioned)
        for name in OBJECT_ROWS
        for versioned in (False, True)
        if expected_event(name, versioned=False)
        and (not versioned or "delete" in name)
        and name != "swift delete as a segment"  # The retry finds no manifest.
    ],
)
def test_write_fails_without_its_event_and_the_retry_sends_it(cloud, name, versioned):
    state = prepare(cloud, {VERSIONING: ENABLED} if versioned else {})
    cloud.notify(rule(), headers=SKIP)
    cloud.queues.is_down = True
    assert MUTATIONS[name].send(state) == 503
    cloud.queues.is_down = False
    assert MUTATIONS[name].send(state) in {200, 201, 202, 204, 404}
    assert [name for name, _ in cloud.events()] == [expected_event(name, versioned=versioned)]


def test_event_record(cloud):
    cloud.configure({VERSIONING: ENABLED})
    cloud.notify(rule(name="all"))
    (test_event,) = cloud.messages()
    assert test_event.keys() == {"Service", "Event", "Time", "Bucket", "RequestId", "HostId"}
    assert (test_event["Event"], test_event["Bucket"]) == ("s3:TestEvent", "bkt")
    sse = {"x-amz-server-side-encryption": "AES256"}
    headers = cloud.s3("PUT", "bkt/dir/k", sse, b"12345").headers
    ((record,),) = [message["Records"] for message in cloud.messages()]
    assert record.pop("eventTime").endswith("Z")
    assert int(record["s3"]["object"].pop("sequencer"), 16)
    assert len(record["s3"]["bucket"].pop("ownerIdentity")["principalId"]) == 64
    assert record == {
        "eventVersion": "2.1",
        "eventSource": "aws:s3",
        "awsRegion": REGION,
        "eventName": "ObjectCreated:Put",
        "userIdentity": {"principalId": "AWS:id-olga-default"},
        "requestParameters": {"sourceIPAddress": "10.1.2.3"},
        "responseElements": {name: headers[name] for name in ("x-amz-request-id", "x-amz-id-2")},
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": "all",
            "bucket": {"name": "bkt", "arn": "arn:aws:s3:::bkt"},
            "object": {
                "key": "dir/k",
                "size": 5,
                "eTag": headers["etag"].strip('"'),
                "versionId": headers["x-amz-version-id"],
            },
        },
    }


def test_manifest_and_link_have_plain_entity_tags(cloud):
    state = prepare(cloud)
    cloud.notify(rule(), headers=SKIP)
    for name in ("swift slo", "swift symlink"):
        MUTATIONS[name].send(state)
        ((_, subject),) = cloud.events()
        listed = cloud.s3("GET", "bkt").elements("ETag")[0].replace("&quot;", "")
        assert subject["eTag"] == listed


def test_sequencer_orders_the_changes_of_a_key(cloud):
    cloud.notify(rule(), headers=SKIP)
    cloud.elapsed_us = 60_000_000  # The clock of the node that deletes is behind.
    for method in ("PUT", "PUT", "DELETE", "PUT", "DELETE"):
        cloud.s3(method, "bkt/k")
    sequencers = [subject["sequencer"] for _, subject in cloud.events()]
    assert sorted(set(sequencers)) == sequencers
    assert len(sequencers) == 5


def test_deletion_that_restores_an_archived_version_is_a_copy(cloud):
    cloud.s3("PUT", "old")
    cloud.configure({ARCHIVE: "stack/old"})
    cloud.notify(rule(), headers=SKIP)
    for method in ("PUT", "PUT", "DELETE", "DELETE"):
        cloud.swift(method, "bkt/k")
    assert [name for name, _ in cloud.events()] == [rules.PUT, rules.PUT, rules.COPY, rules.DELETE]


@pytest.mark.parametrize("failure", ["down", "messages", "message_bytes"])
def test_failing_deletions_do_not_consume_the_archived_versions(cloud, failure):
    cloud.s3("PUT", "old")
    cloud.configure({ARCHIVE: "stack/old"})
    for body in (b"1", b"2", b"3"):
        cloud.s3("PUT", "bkt/k", body=body)
    cloud.notify(rule(), headers=SKIP)
    cloud.allows_server_errors, cloud.queues.is_down = True, failure == "down"
    cloud.run(cloud.project.run(lambda t: t.put(t.state.quotas, failure, 0)))
    assert [cloud.swift("DELETE", "bkt/k").status for _ in range(3)] == [503] * 3
    assert cloud.s3("GET", "bkt/k").body == b"3"


def test_rule_applies_to_an_upload_in_progress(cloud):
    async def body():
        yield b"a"
        stored = rules.encode_rules([rules.Rule("r", QUEUE, (CREATED,), project_id="own")])
        await cloud.memory.update_container(OWN, "bkt", {rules.ATTRIBUTE: stored})

    cloud.run(cloud.store.put_object(object_name("k"), body(), lambda _: Draft("", {})))
    assert len(cloud.events()) == 1


def test_filters_select_the_rule(cloud):
    configured = rule(CREATED, prefix="my+photos/", suffix=".jpg"), rule(CREATED, suffix=".png")
    assert cloud.notify(*configured, headers=SKIP).status == 200
    reply = cloud.s3("GET", "bkt?notification")
    assert reply.elements("Value") == ["my+photos/", ".jpg", ".png"]
    assert reply.elements("Name") == ["Prefix", "Suffix", "Suffix"]
    assert len(set(filter(None, reply.elements("Id")))) == 2
    for key in ("my%20photos/%C3%A4%2B.jpg", "my%20photos/a.gif", "b.jpg", "b.png"):
        cloud.swift("PUT", f"bkt/{key}")
        cloud.swift("DELETE", f"bkt/{key}")
    assert [subject["key"] for _, subject in cloud.events()] == ["my+photos/%C3%A4%2B.jpg", "b.png"]
    cloud.notify()
    cloud.queues.is_down = True
    assert cloud.s3("PUT", "bkt/b.png").status == 200


@pytest.mark.parametrize(
    ("configuration", "status", "text"),
    [
        (rule() + rule("s3:ObjectCreated:Put"), 400, "Configurations overlap"),
        (rule(prefix="a") + rule(prefix="ab", suffix="c"), 400, "ambiguously defined"),
        (rule(suffix="pg") + rule(suffix=".jpg"), 400, "ambiguously defined"),
        (rule(CREATED, name="a") + rule(REMOVED, name="a"), 400, "IDs must be unique"),
        (rule(name="a" * 256), 400, "ID length"),
        (rule("s3:Nothing"), 400, "not supported for notifications"),
        (rule(infix="a"), 400, "either prefix or suffix"),
        (rule(prefix="a", Prefix="b"), 400, "more than one prefix"),
        (rule(prefix="a" * 1025), 400, "1024 bytes"),
        (rule(arn="events"), 400, "could not be parsed"),
        (rule(arn=QUEUE.replace(REGION, "eu-west-1")), 400, "region is not valid"),
        (rule(arn=f"{QUEUE}.fifo"), 400, "FIFO SQS queues"),
        (rule(arn=f"{TOPIC}.fifo"), 400, "FIFO SNS topics"),
        (rule(arn=f"{QUEUE}-missing"), 400, "Unable to validate"),
        (rule(arn=TOPIC), 400, "Unable to validate"),
        (rule(arn=QUEUE.replace(NUMBERS[OWN], "0" * 12)), 400, "Unable to validate"),
        ("".join(rule(prefix=f"{number}/") for number in range(101)), 400, "at most 100"),
        ("<QueueConfiguration/>", 400, "MalformedXML"),
        (rule("s3:ObjectTagging:*"), 501, "s3:ObjectTagging:*"),
        ("<CloudFunctionConfiguration/>", 501, "Lambda"),
        ("<EventBridgeConfiguration/>", 501, "EventBridge"),
    ],
    ids=lambda value: str(value)[:24],
)
def test_invalid_configuration_is_rejected(cloud, configuration, status, text):
    cloud.allows_server_errors = True
    reply = cloud.notify(configuration)
    assert (reply.status, text in reply.body.decode()) == (status, True)
    assert not cloud.s3("GET", "bkt?notification").elements("Id")


def test_configuration_needs_the_shared_format(cloud):
    cloud.allows_server_errors, cloud.notifier.is_active = True, lambda: False
    assert b"shared format 5" in cloud.notify(rule()).body
    assert cloud.notify().status == 200


def grant(arn: str, bucket="bkt", effect="Allow") -> dict[str, str]:
    source = {"aws:SourceArn": f"arn:aws:s3:::{bucket}", "aws:SourceAccount": NUMBERS[OWN]}
    statement = allow("sqs:SendMessage", StringEquals=source) | {"Effect": effect}
    principal = {"Principal": {"Service": "s3.amazonaws.com"}, "Resource": arn}
    return {"Policy": policy_document(statement | principal)}


def replace_queue(cloud, project_id: str, **settings) -> None:
    def replace(transaction) -> None:
        queues.delete(transaction, Queue("events"))
        queues.create(transaction, Queue("events", **settings))

    cloud.run(cloud.queues.run(project_id, replace))


@pytest.mark.parametrize(
    ("arn", "project_id", "who"), [(FOREIGN, "partner", "owner"), (QUEUE, "own", "iam")]
)
def test_foreign_queue_or_iam_user_needs_a_grant(cloud, arn, project_id, who):
    cloud.add_iam_user("iam", allow("s3:*") | {"Resource": "*"})
    for attributes, status in (({}, 400), (grant(arn, "other"), 400), (grant(arn), 200)):
        replace_queue(cloud, project_id, attributes=attributes)
        assert cloud.notify(rule(arn=arn), who=who).status == status
    cloud.s3("PUT", "bkt/k")
    assert len(cloud.messages(project_id)) == 2
    replace_queue(cloud, project_id)  # Each event is authorized again.
    assert cloud.s3("PUT", "bkt/k").status == 200
    assert (cloud.messages(project_id), cloud.notifier.dropped) == ([], 1)


def test_missing_or_denying_destination_does_not_block_writes(cloud):
    assert cloud.notify(rule(arn=f"{QUEUE}-missing"), headers=SKIP).status == 200
    assert cloud.s3("PUT", "bkt/k").status == 200
    cloud.notify(rule())
    replace_queue(cloud, "own", attributes=grant(QUEUE, effect="Deny"))
    assert cloud.s3("PUT", "bkt/k").status == 200
    assert (cloud.messages(), cloud.notifier.dropped) == ([], 2)


def test_full_destination_fails_the_write(cloud):
    cloud.notify(rule())
    cloud.run(cloud.project.run(lambda t: t.put(t.state.quotas, "messages", 1)))
    cloud.allows_server_errors = True
    reply = cloud.s3("PUT", "bkt/k")
    assert (reply.status, b"Quota exceeded" in reply.body) == (503, True)


def test_topic_forwards_events(cloud):
    source = subscriptions.topic_source("events")
    subscription = Subscription(source, "", "sqs", QUEUE, confirmed=True)
    cloud.run(cloud.project.run(lambda t: t.put(t.state.topics, "events", Topic("events"))))
    cloud.run(cloud.project.run(partial(subscriptions.create, subscription=subscription)))
    assert cloud.notify(rule(arn=TOPIC)).status == 200
    cloud.swift("PUT", "bkt/k")
    test_event, event = cloud.messages()
    assert json.loads(test_event["Message"])["Event"] == "s3:TestEvent"
    assert event["Subject"] == "Amazon S3 Notification"
    assert json.loads(event["Message"])["Records"][0]["s3"]["object"]["key"] == "k"


def test_role_without_access_to_queues_needs_a_grant(cloud):
    verified = Verified(user_id="s", project_id="own", roles=("swiftoperator",))
    cloud.gate.keys["KEYswift"] = AccessKey("secret", caller_of(verified))
    assert cloud.notify(rule(), who="swift").status == 400
    replace_queue(cloud, "own", attributes=grant(QUEUE))
    assert cloud.notify(rule(), who="swift").status == 200
