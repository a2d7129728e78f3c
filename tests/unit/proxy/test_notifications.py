"""Tests of bucket notifications, from both object APIs to a queue daemon's engine."""

from __future__ import annotations

import asyncio
import json
from functools import partial
from types import SimpleNamespace

import pytest

from core.auth.identity import Identity as Verified
from core.auth.identity_wire import PrincipalName
from core.aws.caller import AccessKey, caller_of
from core.observability.request_scope import RequestScope
from proxy.archive_names import ARCHIVE
from proxy.expirer import expire_device
from proxy.notification import rules
from proxy.notification.backlog_report import backlog_samples
from proxy.notification.notifier import Notifier
from proxy.notification.selection import CONSUMER, record_events
from proxy.s3.lifecycle import DAY_US
from proxy.s3.operations.expiration import LifecycleWorker
from ringstack.apid.operate.event_checks import backlog_findings
from ringstack.services.queues.engine import queues, subscriptions
from ringstack.services.queues.engine.records import Queue, Subscription, Topic
from sim.cluster import SimCluster
from sim.faults import no_faults
from sim.loop import SimLoop
from store.changes.backlog import RETRY_MAX_US
from store.history.versions import ATTRIBUTE as VERSIONING
from store.history.versions import ENABLED
from store.record import Draft
from tests.support.queues.internal_queues import REGION, InternalQueues
from tests.support.queues.queue_engine import create_queue
from tests.unit.proxy.callers import NUMBERS, OWNER_ACCOUNT
from tests.unit.proxy.harness import Harness, Reply, allow, object_name, policy_document
from tests.unit.proxy.mutation_setup import prepare
from tests.unit.proxy.mutations import MUTATIONS, S3_OBJECTS, SWIFT

QUEUE = f"arn:aws:sqs:{REGION}:{NUMBERS[OWNER_ACCOUNT]}:events"
TOPIC = f"arn:aws:sns:{REGION}:{NUMBERS[OWNER_ACCOUNT]}:events"
FOREIGN = f"arn:aws:sqs:{REGION}:{NUMBERS['AUTH_partner']}:events"
CREATED, REMOVED = "s3:ObjectCreated:*", "s3:ObjectRemoved:*"
UPDATES = {
    "PutObjectTagging": rules.TAGGING_PUT,
    "DeleteObjectTagging": rules.TAGGING_DELETE,
    "PutObjectAcl": rules.ACL_PUT,
}
SKIP = {"x-amz-skip-destination-validation": "true"}


class NotifyingHarness(Harness):
    """A harness on a simulated cluster, whose project has the queue `events`."""

    notifier = None

    def rebuild_apis(self) -> None:
        if self.notifier is None:
            self.gate.numbers, self.gate.ids_of = NUMBERS, self._project_ids
            self.run(self._start())
        super().rebuild_apis()
        self._s3.notifier = self.notifier

    async def _start(self) -> None:
        self.cluster = SimCluster(
            asyncio.get_running_loop(), 1, no_faults(), proxies=1, repairing=False
        )
        self.cluster.start()
        self.memory = self.cluster.proxies[0].store
        self.memory._env.wall_us = lambda: self.env.wall_us() + self.elapsed_us
        self.queues = InternalQueues(self.env, self.gate)
        self.project = self.queues.service.project("own")
        self.notifier = Notifier(self.env, self.queues, REGION)
        record_events(self.memory.changes)
        self.memory.changes.receivers[CONSUMER] = self.notifier
        await create_queue(self.project, "events")

    @property
    def dropped(self) -> int:
        return self.memory.changes.backlogs.dropped

    def retry(self) -> None:
        """Let the delay after a failed delivery pass."""
        self.elapsed_us += RETRY_MAX_US
        self.run(self.memory.changes.recover())

    def set_lifecycle(self, rule: str) -> None:
        body = f"<LifecycleConfiguration><Rule><Status>Enabled</Status>{rule}</Rule>"
        reply = self.s3("PUT", "bkt?lifecycle", body=f"{body}</LifecycleConfiguration>".encode())
        assert reply.status == 200, reply

    def let_days_pass(self, days: int) -> None:
        now_us = self.env.wall_us() + days * DAY_US
        self.run(LifecycleWorker(self.env, self.memory).run_pass(now_us))
        links = self.memory._cluster
        for target in links.targets:
            self.run(expire_device(links, self.memory, target, now_us // 1_000_000))

    async def _project_ids(self, names: tuple[PrincipalName, ...]):
        ids = {number: (account.removeprefix("AUTH_"),) for account, number in NUMBERS.items()}
        return {name.text: ids[name.account] for name in names if name.account in ids}

    async def _send(self, api, request, headers, body: bytes) -> Reply:
        with RequestScope(request.context, "10.1.2.3"):
            reply = await super()._send(api, request, headers, body)
        await self.memory.changes.flush(60)
        return reply

    def notify(self, *configurations: str, headers=None, who="owner") -> Reply:
        body = f"<NotificationConfiguration>{''.join(configurations)}</NotificationConfiguration>"
        return self.s3("PUT", "bkt?notification", headers, body.encode(), who)

    def messages(self, project="own", queue="events") -> list[dict]:
        self.run(self.memory.changes.flush(60))
        return self.run(self.queues.drain(project, queue))

    def events(self) -> list[tuple[str, dict]]:
        """Return the name and the object of each new event."""
        records = [message["Records"][0] for message in self.messages()]
        return [(record["eventName"], record["s3"]["object"]) for record in records]


@pytest.fixture
def cloud():
    loop = SimLoop()
    loop._write_to_self = lambda: None  # Handlers leave generators to the garbage collector.
    asyncio.set_event_loop(loop)
    try:
        yield NotifyingHarness(SimpleNamespace(run=loop.run_until_complete))
        assert not loop.failures
    finally:
        loop.shut_down()
        asyncio.set_event_loop(None)


def rule(*events: str, arn=QUEUE, name="", **filters: str) -> str:
    kind = "Topic" if ":sns:" in arn else "Queue"
    markup = f"<Id>{name}</Id><{kind}>{arn}</{kind}>"
    markup += "".join(f"<Event>{event}</Event>" for event in events or rules.EVENT_TYPES)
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
    if row.route in UPDATES:
        return UPDATES[row.route]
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
    "name", [name for name in OBJECT_ROWS if expected_event(name, versioned=False)]
)
def test_write_succeeds_while_the_queue_service_is_down(cloud, name):
    state = prepare(cloud)
    cloud.notify(rule(), headers=SKIP)
    cloud.queues.is_down = True
    assert MUTATIONS[name].send(state) < 300
    assert cloud.events() == []
    cloud.queues.is_down = False
    cloud.retry()
    assert [name for name, _ in cloud.events()] == [expected_event(name, versioned=False)]


def test_request_that_changes_nothing_has_no_event(cloud):
    cloud.s3("PUT", "bkt/k")
    cloud.notify(rule(), headers=SKIP)
    assert cloud.s3("PUT", "bkt/k", {"if-none-match": "*"}).status == 412
    assert cloud.s3("DELETE", "bkt/missing").status == 204
    assert cloud.s3("PUT", "bkt/k?acl", {"x-amz-acl": "private"}).status == 200
    assert cloud.events() == []


@pytest.mark.parametrize("versioned", [False, True])
def test_expiry_has_its_own_events(cloud, versioned):
    cloud.configure({VERSIONING: ENABLED} if versioned else {})
    expiration = "<Expiration><Days>1</Days></Expiration>"
    expiration += "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays>"
    expiration += "</NoncurrentVersionExpiration>"
    cloud.set_lifecycle(f"<Filter><Prefix>old</Prefix></Filter>{expiration}")
    version = cloud.s3("PUT", "bkt/old").headers.get("x-amz-version-id")
    cloud.swift("PUT", "bkt/timed", {"x-delete-after": "60"})
    cloud.notify(rule(), headers=SKIP)
    cloud.let_days_pass(3)
    events = [(name, subject["key"], subject.get("versionId")) for name, subject in cloud.events()]
    first = rules.EXPIRY_MARKER_CREATED if versioned else rules.EXPIRED
    assert [name for name, key, _ in events if key == "timed"] == [first]
    assert next(name for name, key, _ in events if key == "old") == first
    assert (rules.EXPIRED, "old", version) in events


def test_transition_names_its_storage_class(cloud):
    transition = "<Transition><Days>1</Days><StorageClass>GLACIER_IR</StorageClass></Transition>"
    cloud.set_lifecycle(
        f"<Filter><ObjectSizeGreaterThan>1</ObjectSizeGreaterThan></Filter>{transition}"
    )
    cloud.s3("PUT", "bkt/k", body=b"data")
    cloud.notify(rule(), headers=SKIP)
    cloud.let_days_pass(3)
    ((record,),) = [message["Records"] for message in cloud.messages()]
    assert (record["eventName"], record["eventVersion"]) == (rules.TRANSITION, "2.3")
    assert record["userIdentity"] == {"principalId": "s3.amazonaws.com"}
    data = record["lifecycleEventData"]["transitionEventData"]
    assert data == {"destinationStorageClass": "GLACIER_IR"}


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
    cloud.elapsed_us = 60_000_000
    for method in ("PUT", "PUT", "DELETE", "PUT", "DELETE"):
        cloud.elapsed_us -= 10_000_000  # Each node's clock is behind that of the previous one.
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


def test_rule_applies_to_an_upload_in_progress(cloud):
    async def body():
        yield b"a"
        stored = rules.encode_rules([rules.Rule("r", QUEUE, (CREATED,), project_id="own")])
        await cloud.memory.update_container(OWNER_ACCOUNT, "bkt", {rules.ATTRIBUTE: stored})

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
        (rule(arn=QUEUE.replace(NUMBERS[OWNER_ACCOUNT], "0" * 12)), 400, "Unable to validate"),
        ("".join(rule(CREATED, prefix=f"{number}/") for number in range(101)), 400, "at most 100"),
        ("<QueueConfiguration/>", 400, "MalformedXML"),
        (rule("s3:ObjectRestore:*"), 501, "s3:ObjectRestore:*"),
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
    assert b"shared format 6" in cloud.notify(rule()).body
    assert cloud.notify().status == 200


def grant(arn: str, bucket="bkt", effect="Allow") -> dict[str, str]:
    source = {
        "aws:SourceArn": f"arn:aws:s3:::{bucket}",
        "aws:SourceAccount": NUMBERS[OWNER_ACCOUNT],
    }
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
    assert (cloud.messages(project_id), cloud.dropped) == ([], 1)


def test_missing_or_denying_destination_does_not_block_writes(cloud):
    assert cloud.notify(rule(arn=f"{QUEUE}-missing"), headers=SKIP).status == 200
    assert cloud.s3("PUT", "bkt/k").status == 200
    cloud.notify(rule())
    replace_queue(cloud, "own", attributes=grant(QUEUE, effect="Deny"))
    assert cloud.s3("PUT", "bkt/k").status == 200
    assert (cloud.messages(), cloud.dropped) == ([], 2)


def test_full_destination_receives_events_as_it_gets_room(cloud):
    cloud.configure({VERSIONING: ENABLED})
    cloud.notify(rule())
    cloud.run(cloud.project.run(lambda t: t.put(t.state.quotas, "messages", 1)))
    assert [cloud.s3("PUT", f"bkt/{key}").status for key in "abc"] == [200] * 3
    assert cloud.s3("GET", "bkt?versions").elements("Key") == ["a", "b", "c"]
    (status,) = cloud.run(cloud.memory.changes.backlogs.statuses())
    assert (status.count, "Quota exceeded" in status.error) == (3, True)
    (finding,) = backlog_findings([status], status.oldest_us)
    assert finding.text.startswith(f"3 of bucket 'bkt' ({OWNER_ACCOUNT}) have not reached {QUEUE}")
    waiting, delay = backlog_samples([status], [], status.oldest_us + 7_000_000)
    assert (waiting.value, delay.value) == (3, 7)
    cloud.run(cloud.project.run(lambda t: t.put(t.state.quotas, "messages", 2)))
    cloud.retry()
    assert cloud.messages()[1]["Records"][0]["s3"]["object"]["key"] == "a"
    cloud.run(cloud.project.run(lambda t: t.put(t.state.quotas, "messages", 100)))
    cloud.retry()
    assert [subject["key"] for _, subject in cloud.events()] == ["b", "c"]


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
