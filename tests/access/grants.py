"""The bearer grants of docs/reference/grants.md.

Each function creates one grant, and returns a probe that returns True while the grant works.
"""

from __future__ import annotations

import base64
import dataclasses
import hmac
import itertools
import json
import uuid
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any
from urllib.parse import urlsplit

from urllib3 import encode_multipart_formdata

from authd.accounts import sessions
from computed.console_proxy import ConsoleProxy
from computed.db import consoles
from computed.service import Service as ComputeService
from computed.tables.server import server
from core.auth.issuer import Issuer
from core.aws.s3_signature import Account, signed_url
from core.errors import Refused, Unavailable
from core.rpc import queue_events
from core.sql import rows
from core.timestamps import format_seconds
from ringstack.services.ec2 import instance_metadata
from ringstack.services.ec2.tables import record
from ringstack.services.spark import roles
from ringstack.services.spark.tables import job_run
from ringstack.services.telemetry.alarms import alarms, notifier
from ringstack.services.telemetry.alarms.evaluation import Decision
from ringstack.services.telemetry.service import Service as MeterService
from ringstack.services.telemetry.tables.alarm import alarm_job
from tests.access.tenants import PASSWORD, Tenants
from tests.support.servers.webhook import Webhook
from tests.support.services.console_harness import ConsoleUser
from tests.support.services.iam_harness import document_of

LIFETIME_S = 300  # Of every grant whose creator can choose one.
_SERVER_NUMBERS = itertools.count(1)
Probe = Callable[[], bool]
GRANTS: dict[str, Callable[[Scene], Probe]] = {}


class Scene:
    """A project, and the member who issues the grants. Each has a domain of its own."""

    def __init__(self, harness: Tenants, webhook: Webhook) -> None:
        self.harness, self.webhook = harness, webhook
        self.project_domain, self.user_domain = harness.create("domain"), harness.create("domain")
        self.project = harness.create("project", domain_id=self.project_domain)
        self.user, self.token = harness.user(self.project, domain=self.user_domain)
        self.outsider_project = harness.create("project")
        self.outsider = harness.user(self.outsider_project)[0]
        self.end_s = harness.env.wall_us() // 1_000_000 + LIFETIME_S
        self.end = format_seconds(self.end_s * 1_000_000)
        self.bucket = uuid.uuid4().hex
        self.container = f"/v1/AUTH_{self.project}/{self.bucket}"
        key = {"X-Container-Meta-Temp-URL-Key": "key"}
        self.ok("PUT", f"objects:{self.container}", None, key)
        self.ok("PUT", f"objects:{self.container}/o", b"data")

    def ok(self, *request: Any) -> Any:
        return self.harness.ok(self.token, *request)

    def works(self, *request: Any, token: str = "") -> bool:
        status = self.harness.call(token, *request).status
        assert status < 300 or status in {400, 401, 403, 404}, (request, status)
        return status < 300

    def outsider_token(self) -> str:
        return self.harness.run(
            self.harness.identity.issue_token(self.outsider_project, self.outsider)
        )

    def ec2_key(self) -> Account:
        path = f"/identity/v3/users/{self.user}/credentials/OS-EC2"
        key = self.ok("POST", path, {"tenant_id": self.project})["credential"]
        return Account(key["access"], key["secret"], "region")

    def presign(self, key: Account, **query: str) -> str:
        now_us, path = self.harness.env.wall_us(), f"/{self.bucket}/o"
        options: Any = {"query": query, "life_s": LIFETIME_S, "now_us": now_us}
        url = signed_url(key, "GET", "http://cloud.test", path, **options)
        return url.replace("http://cloud.test", "objects:")

    def key_probe(self, key: Account, **query: str) -> Probe:
        return lambda: self.works("GET", self.presign(key, **query))

    def session_probe(self, issued: sessions.IssuedSession) -> Probe:
        key = Account(issued.access, issued.session.secret, "region")
        return self.key_probe(key, **{"X-Amz-Security-Token": issued.token})

    def form_probe(self, path: str, fields: dict[str, str]) -> Probe:
        body, content_type = encode_multipart_formdata([*fields.items(), ("file", ("f", b"x"))])
        return lambda: self.works("POST", f"objects:{path}", body, {"Content-Type": content_type})

    def role(self, principal: str) -> str:
        """Create a role that trusts a service and may read objects, and return its ID."""
        trust, name = (
            document_of(Action="sts:AssumeRole", Principal={"Service": principal}),
            principal,
        )
        role = self.harness.iam(
            self.project, "CreateRole", RoleName=name, AssumeRolePolicyDocument=trust
        )
        policy = {"PolicyName": "p", "PolicyDocument": document_of(Action="s3:*", Resource="*")}
        self.harness.iam(self.project, "PutRolePolicy", RoleName=name, **policy)
        return role["Role"]["RoleId"]

    def server(self) -> dict[str, Any]:
        row = {"id": str(uuid.uuid4()), "project_id": self.project, "vm_state": "active"}
        row["flavor"] = {"extra_specs": {}}
        self.harness.insert(server, **row, host="host", number=next(_SERVER_NUMBERS))
        return self.transact(lambda db: rows.by_id(db, server, row["id"]))

    def transact(self, query: Any) -> Any:
        async def run() -> Any:
            async with self.harness.database.write() as db:
                return await query(db)

        return self.harness.run(run())

    def share(self, queue: str, *paths: str, methods: tuple[str, ...]) -> dict[str, Any]:
        scope = {"paths": paths, "methods": methods, "expires": self.end}
        return self.ok("POST", f"/messaging/v2/queues/{queue}/share", scope)

    def publish(self, topic: str) -> None:
        """Publish as a service, which needs no user of the project."""
        events = queue_events.BucketEvents(
            self.project, topic, self.project, "arn:aws:s3:::b", ["m"]
        )
        self.harness.run(queue_events.send_events(self.harness.queues, events))

    def subscribe(self, name: str) -> tuple[str, str, str]:
        """Subscribe a URL to a new topic. Return the topic, the URL and the confirmation link."""
        topic = self.harness.sns(self.token, "CreateTopic", Name=name)["TopicArn"]
        url = f"https://example.com/{name}/{self.project}"
        self.harness.sns(self.token, "Subscribe", TopicArn=topic, Protocol="https", Endpoint=url)
        return topic, url, sns_target(self.harness.deliveries_to(url)[0]["SubscribeURL"])

    def handle(self, attribute: str, **properties: str) -> str:
        handle = {"type": "OS::Heat::WaitConditionHandle", "properties": properties}
        outputs = {"o": {"value": {"get_attr": ["h", attribute]}}}
        stack = self.harness.stack(
            self.token, self.project, {"resources": {"h": handle}, "outputs": outputs}
        )
        return self.ok("GET", stack)["stack"]["outputs"][0]["output_value"]


def sns_target(link: str) -> str:
    return f"/sns/?{urlsplit(link).query}"


def url_headers(shared: dict[str, Any]) -> dict[str, str]:
    return {
        "URL-Signature": shared["signature"],
        "URL-Expires": shared["expires"],
        "URL-Paths": ",".join(shared["paths"]),
        "URL-Methods": ",".join(shared["methods"]),
        "X-Project-Id": shared["project"],
    }


def grant(name: str) -> Callable[[Callable[[Scene], Probe]], Callable[[Scene], Probe]]:
    return lambda create: GRANTS.setdefault(name, create)


@grant("Application credential")
def application_credential(scene: Scene) -> Probe:
    body = {"application_credential": {"name": "a", "expires_at": scene.end}}
    path = f"/identity/v3/users/{scene.user}/application_credentials"
    created = scene.ok("POST", path, body)["application_credential"]
    proof = {"id": created["id"], "secret": created["secret"]}
    return lambda: bool(scene.harness.log_in("application_credential", proof))


@grant("Trust")
def trust(scene: Scene) -> Probe:
    body = {"trustor_user_id": scene.user, "trustee_user_id": scene.outsider}
    body |= {"project_id": scene.project, "roles": [{"name": "member"}], "impersonation": False}
    created = scene.ok(
        "POST", "/identity/v3/OS-TRUST/trusts", {"trust": body | {"expires_at": scene.end}}
    )
    scope = {"OS-TRUST:trust": {"id": created["trust"]["id"]}}
    return lambda: bool(scene.harness.log_in("token", {"id": scene.outsider_token()}, scope))


@grant("EC2 credential")
def ec2_credential(scene: Scene) -> Probe:
    return scene.key_probe(scene.ec2_key())


@grant("Scoped access key")
def scoped_key(scene: Scene) -> Probe:
    body = {"name": "k", "project_id": scene.project, "permission": "read", "expires_at": scene.end}
    path = f"/identity/v3/users/{scene.user}/access_keys"
    key = scene.ok("POST", path, {"access_key": body})["access_key"]
    return scene.key_probe(Account(key["id"], key["secret"], "region"))


@grant("STS session")
def sts_session(scene: Scene) -> Probe:
    signer = scene.harness.run(scene.harness.link.access_key(scene.ec2_key().access_key))
    return scene.session_probe(sessions.issue_session(scene.harness.authority, signer, LIFETIME_S))


@grant("IAM user's key")
def iam_key(scene: Scene) -> Probe:
    policy = {"PolicyName": "p", "PolicyDocument": document_of(Action="s3:*", Resource="*")}
    scene.harness.iam(scene.project, "CreateUser", UserName="u")
    scene.harness.iam(scene.project, "PutUserPolicy", UserName="u", **policy)
    key = scene.harness.iam(scene.project, "CreateAccessKey", UserName="u")["AccessKey"]
    return scene.key_probe(Account(key["AccessKeyId"], key["SecretAccessKey"], "region"))


@grant("Instance profile key")
def instance_key(scene: Scene) -> Probe:
    harness, principal, row = scene.harness, instance_metadata.PRINCIPAL, scene.server()
    role_id, name = scene.role(principal), {"InstanceProfileName": "p"}
    profile = harness.iam(scene.project, "CreateInstanceProfile", **name)["InstanceProfile"]
    harness.iam(scene.project, "AddRoleToInstanceProfile", RoleName=principal, **name)
    data = {"association": {"Id": profile["InstanceProfileId"], "Uuid": "a"}}
    harness.insert(record, project_id=scene.project, id=row["id"], data=data)
    text = instance_metadata._grant(row["id"], data, {"id": role_id})
    issued = harness.identity.issue_service_session(principal, text, role_id, "i", LIFETIME_S)
    return scene.session_probe(issued)


@grant("Spark job key")
def spark_key(scene: Scene) -> Probe:
    run = {
        "id": uuid.uuid4().hex,
        "grant_id": uuid.uuid4().hex,
        "role_id": scene.role(roles.PRINCIPAL),
    }
    plan = {"issuer": Issuer(scene.project, scene.user).encode()}
    scene.harness.insert(job_run, **run, project_id=scene.project, phase="running", plan=plan)
    issue = scene.harness.identity.issue_service_session
    return scene.session_probe(
        issue(roles.PRINCIPAL, run["grant_id"], run["role_id"], "r", LIFETIME_S)
    )


@grant("Presigned URL")
def presigned_url(scene: Scene) -> Probe:
    url = scene.presign(scene.ec2_key())
    return lambda: scene.works("GET", url)


@grant("S3 POST policy")
def post_policy(scene: Scene) -> Probe:
    key, conditions = scene.ec2_key(), [{"bucket": scene.bucket}, {"key": "posted"}]
    policy = base64.b64encode(
        json.dumps({"expiration": scene.end, "conditions": conditions}).encode()
    )
    signature = base64.b64encode(hmac.digest(key.secret_key.encode(), policy, "sha1")).decode()
    fields = {"key": "posted", "AWSAccessKeyId": key.access_key, "policy": policy.decode()}
    return scene.form_probe(f"/{scene.bucket}", fields | {"signature": signature})


@grant("Swift temporary URL")
def temporary_url(scene: Scene) -> Probe:
    path = f"{scene.container}/o"
    signature = hmac.digest(b"key", f"GET\n{scene.end_s}\n{path}".encode(), "sha256").hex()
    query = f"temp_url_sig={signature}&temp_url_expires={scene.end_s}"
    return lambda: scene.works("GET", f"objects:{path}?{query}")


@grant("Swift form")
def swift_form(scene: Scene) -> Probe:
    fields = {"max_file_size": "9", "max_file_count": "1", "expires": str(scene.end_s)}
    text = "\n".join([scene.container, "", *fields.values()]).encode()
    signature = hmac.digest(b"key", text, "sha256").hex()
    return scene.form_probe(scene.container, fields | {"signature": signature})


@grant("Zaqar signed URL")
def zaqar_url(scene: Scene) -> Probe:
    shared = scene.share("shared", "messages", methods=("GET", "POST"))
    signed = queue_events.SignedUrl(
        *(shared[name] for name in ("paths", "methods", "expires", "signature"))
    )
    document = queue_events.Document(scene.project, "shared", "m", signed_url=signed)

    def probe() -> bool:
        path = "/messaging/v2/queues/shared/messages"
        works = scene.works("GET", path, None, url_headers(shared))
        try:  # An alarm action presents the same URL to the internal API.
            scene.harness.run(queue_events.send_document(scene.harness.queues, document))
        except Refused:
            return works
        return True

    return probe


@grant("Zaqar subscription")
def zaqar_subscription(scene: Scene) -> Probe:
    url, path = f"https://example.com/zaqar/{scene.project}", "/messaging/v2/queues/q/subscriptions"
    scene.ok("POST", path, {"subscriber": f"{url}/token", "ttl": LIFETIME_S})
    headers = url_headers(scene.share("q", "subscriptions", methods=("POST",)))
    scene.harness.ok("", "POST", path, {"subscriber": f"{url}/signed", "ttl": 10**9}, headers)
    of_alarm = queue_events.Document(
        scene.project, "q", "m", 0, None, (f"{url}/alarm",), LIFETIME_S, scene.user
    )
    scene.harness.run(queue_events.send_document(scene.harness.queues, of_alarm))
    assert scene.harness.deliveries_to(f"{url}/alarm")

    def probe() -> bool:
        scene.harness.posted.clear()
        scene.harness.run(queue_events.post_document(scene.harness.queues, scene.project, "q", "m"))
        results = {
            bool(scene.harness.deliveries_to(f"{url}/{by}")) for by in ("token", "signed", "alarm")
        }
        (works,) = results
        return works

    return probe


@grant("SNS subscription")
def sns_subscription(scene: Scene) -> Probe:
    topic, url, confirmation = scene.subscribe("confirmed")
    scene.harness.ok("", "GET", confirmation)

    def probe() -> bool:
        scene.publish(topic)
        return bool(scene.harness.deliveries_to(url))

    return probe


@grant("SNS confirmation and unsubscribe links")
def sns_links(scene: Scene) -> Probe:
    topic, url, confirmation = scene.subscribe("links")
    scene.harness.ok("", "GET", confirmation)
    scene.publish(topic)
    cancellation = sns_target(scene.harness.deliveries_to(url)[0]["UnsubscribeURL"])

    def probe() -> bool:
        (works,) = {scene.works("GET", link) for link in (cancellation, confirmation)}
        return works

    return probe


@grant("Signal URL")
def signal_url(scene: Scene) -> Probe:
    path = urlsplit(scene.handle("endpoint")).path
    return lambda: scene.works("POST", f"/orchestration{path}", {})


@grant("Stack user")
def stack_user(scene: Scene) -> Probe:
    login = json.loads(scene.handle("signal", signal_transport="ZAQAR_SIGNAL"))
    proof = {"user": {"id": login["user_id"], "password": login["password"]}}
    token, path = (
        scene.harness.log_in("password", proof),
        f"/messaging/v2/queues/{login['queue_id']}",
    )

    def probe() -> bool:
        works = scene.works("GET", f"{path}/messages", token=token)
        assert bool(scene.harness.log_in("password", proof)) == works
        return works

    return probe


@grant("Alarm action")
def alarm_action(scene: Scene) -> Probe:
    body = {"name": "a", "type": "event", "event_rule": {"event_type": "none"}}
    created = scene.ok("POST", "/alarming/v2/alarms", body | {"alarm_actions": [scene.webhook.url]})
    alarm = scene.transact(lambda db: rows.by_id(db, alarms.TABLE, created["alarm_id"]))
    service, decision = scene.harness.context.require(MeterService), Decision("alarm", "test", {})

    def probe() -> bool:
        scene.webhook.received.clear()
        scene.transact(lambda db: notifier.queue_actions(db, service, alarm, decision))
        scene.harness.until(lambda: not scene.transact(lambda db: rows.count(db, alarm_job)))
        return bool(scene.webhook.received)

    return probe


@grant("Volume transfer")
def volume_transfer(scene: Scene) -> Probe:
    def offer() -> Any:
        volume_id = scene.ok("POST", "/volume/v3/volumes", {"volume": {"size": 1}})["volume"]["id"]
        path = f"/volume/v3/volumes/{volume_id}"
        scene.harness.until(lambda: scene.ok("GET", path)["volume"]["status"] == "available")
        body = {"transfer": {"volume_id": volume_id}}
        return scene.ok("POST", "/volume/v3/os-volume-transfer", body)["transfer"]

    offers = [offer(), offer()]  # Each works once.

    def probe() -> bool:
        path, key = f"/volume/v3/os-volume-transfer/{offers[-1]['id']}", offers.pop()["auth_key"]
        body = {"accept": {"auth_key": key}}
        return scene.works("POST", f"{path}/accept", body, token=scene.outsider_token())

    return probe


@grant("Server console token")
def console_token(scene: Scene) -> Probe:
    harness, opened, row = scene.harness, [], scene.server()
    service, identity = harness.context.require(ComputeService), harness.link.verify(scene.token)
    token = scene.transact(lambda db: consoles.create_token(db, service, identity, row, "serial"))

    def console(*arguments: str) -> None:
        opened.append(arguments)
        raise Unavailable("NoHost", "the test has no guest")

    async def close(*_: object) -> None:
        pass

    service = dataclasses.replace(service, agents=SimpleNamespace(console=console))
    proxy = ConsoleProxy(service, harness.identity.revoked.revoked)

    def probe() -> bool:
        opened.clear()
        harness.run(proxy._relay("serial", token, SimpleNamespace(close=close)))
        return bool(opened)

    return probe


@grant("Console login link")
def login_link(scene: Scene) -> Probe:
    browser = ConsoleUser(scene.harness, "", PASSWORD)  # Not logged in.
    browser.headers = {"x-auth-token": scene.token}
    links = [json.loads(browser.post("/console/ticket").text)["url"] for _ in range(2)]
    browser.headers = {}

    def probe() -> bool:
        browser.token, ticket = "", links.pop().partition("ticket=")[2]
        return browser.post("/console/enter", ticket=ticket).path == "/console/overview"

    return probe
