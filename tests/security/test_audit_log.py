"""Every change leaves an audit event that names its caller, and floods displace no change."""

from __future__ import annotations

import asyncio
import json
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
from botocore.auth import S3SigV4Auth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from core.api.audit import QUERY_LOGIN, QUERY_READ
from core.http.listener import SAFE_METHODS
from core.http.message import Request
from core.observability.audit import AUDIT, LOG_NAMES, AuditLog, Operation, canonical_path
from core.observability.log_files import rotated_files
from core.observability.request_scope import ANONYMOUS_ACTOR, TOKEN, Actor
from core.runtime import daemon_log
from core.settings.log import LogSettings
from proxy.s3.protocol.route import BUCKET, OPERATIONS
from ringstack.dashboard.app import LOGIN_PATHS
from ringstack.dashboard.routes import PAGES
from ringstack.services.iam.app import IAM, STS
from tests.support.services.console_harness import SECRETS, ConsoleHarness, ConsoleUser

VARIABLE = re.compile(r"\{\w+\}")
# The routes that accept POST but leave no event: queries, metric samples and agent reports.
UNAUDITED = {
    *("/compute/host/{}", "/network/host/{}", "/load-balancer/host/{}", "/identity/v3/s3tokens"),
    *("/alarming/v2/query/alarms", "/alarming/v2/query/alarms/history"),
    *("/metering/v2/meters/{}", "/metric/host/{}", "/metric/host/{}/traffic"),
    *("/metric/v1/aggregates", "/metric/v1/aggregation/metric", "/metric/v1/search/metric"),
    *("/metric/v1/aggregation/resource/{}/metric/{}", "/metric/v1/search/resource/{}"),
    *("/metric/v1/batch/metrics/measures", "/metric/v1/batch/resources/metrics/measures"),
    "/compute/metadata/{}/latest/api/token",
    "/managed-guests/ports/{}/report",
    *(f"/baremetal-boot/ports/{{}}/{name}" for name in ("task", "heartbeat", "result")),
    "/metric/v1/metric/{}/measures",
    "/metric/v1/resource/{}/{}/metric/{}/measures",
    *(f"/prometheus/api/v1/{name}" for name in ("query", "query_range", "series", "labels")),
    *("/prometheus/api/v1/write", "/prometheus/node/{}"),
}


class Harness:
    """The whole control plane and an object store, with an open audit log."""

    def __init__(self, directory: Path) -> None:
        self.control_plane = ConsoleHarness(directory, ring=True, objects=True)
        self._directory = directory / "audit"
        self._offsets = dict.fromkeys(LOG_NAMES, 0)
        AUDIT.open(self._directory, LogSettings())
        self.admin = ConsoleUser(self.control_plane)
        self.project = SECRETS.account.removeprefix("AUTH_")

    def events(self) -> list[dict[str, Any]]:
        """Return the events since the previous call, each with its `stream`."""
        events = []
        for stream, offset in self._offsets.items():
            path = self._directory / f"{stream}.log"
            files = [*rotated_files(path), *([path] if path.exists() else [])]
            data = b"".join(file.read_bytes() for file in files)
            events += [json.loads(line) | {"stream": stream} for line in data[offset:].splitlines()]
            self._offsets[stream] = len(data)
        return events

    def send(self, method: str, path: str, headers: dict[str, str], body: bytes = b"") -> Any:
        encoded = {name.lower().encode(): value.encode() for name, value in headers.items()}
        request = Request(method, path, "", encoded)
        request.peer, request.body.length = "192.0.2.7", len(body)
        if body:
            request.body.feed(body)
        request.body.finish()
        return self.control_plane.run(self.control_plane.console_context.apis(request))

    def call(self, method: str, path: str, body: Any = None) -> Any:
        headers = {"x-auth-token": self.admin.token, "accept": "application/json"}
        return self.send(method, path, headers, b"" if body is None else json.dumps(body).encode())

    def query(self, service: str, **form: str) -> Any:
        body, path = urlencode(form).encode(), f"/{service}/"
        request = AWSRequest("POST", f"http://localhost{path}", {"Host": "localhost"}, body)
        credentials = Credentials(SECRETS.access_key, SECRETS.secret_key)
        SigV4Auth(credentials, service, "region").add_auth(request)
        return self.send("POST", path, dict(request.headers), body)

    def s3(self, method: str, target: str, secret: str = SECRETS.secret_key) -> Any:
        request = AWSRequest(method, f"http://localhost{target}", {"Host": "localhost"})
        S3SigV4Auth(Credentials(SECRETS.access_key, secret), "s3", "region").add_auth(request)
        return self.objects(method, target, dict(request.headers))

    def objects(self, method: str, target: str, headers: dict[str, str], body: bytes = b"") -> Any:
        return self.control_plane.run(
            self.control_plane.store.call(method, target, body, headers=headers)
        )


@pytest.fixture(scope="module")
def shared_harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Harness]:
    harness = Harness(tmp_path_factory.mktemp("audit"))
    yield harness
    AUDIT.open(None, LogSettings())
    harness.control_plane.close()


@pytest.fixture
def harness(shared_harness: Harness) -> Harness:
    shared_harness.events()
    return shared_harness


def summary(events: list[dict[str, Any]], *fields: str) -> list[tuple[Any, ...]]:
    return sorted(tuple(event.get(field, "") for field in fields) for event in events)


def test_every_changing_route_leaves_one_event(harness: Harness) -> None:
    """Each route is called without credentials, so that the request changes nothing."""
    assert harness.control_plane.ring is not None
    count, unaudited = 0, set()
    for app in (*harness.control_plane.apps, harness.control_plane.ring.app):
        for route in app.table.routes:
            if route.method in SAFE_METHODS:
                continue
            path = (app.prefix + VARIABLE.sub("a" * 32, route.path)).rstrip("/")
            harness.send(route.method, path, {"accept": "application/json"})
            events = summary(harness.events(), "api", "action", "resource", "peer")
            if events:
                assert events == [(app.prefix[1:], route.method, path, "192.0.2.7")]
                count += 1
            else:
                unaudited.add(app.prefix + VARIABLE.sub("{}", route.path))
    assert sorted(unaudited) == sorted(UNAUDITED)
    assert count > 400


def test_every_console_form_leaves_an_event(harness: Harness) -> None:
    paths = [(method, path) for method, path in PAGES if method != "GET" and "/sign" not in path]
    for method, path in (*paths, *(("POST", path) for path in LOGIN_PATHS)):
        request = Request(method, "/console" + VARIABLE.sub("x", path), "", {})
        harness.control_plane.run(harness.control_plane.console.handle(request))
        assert summary(harness.events(), "api", "resource") == [("console", request.path)]


def test_every_changing_iam_and_sts_action_leaves_an_event(harness: Harness) -> None:
    for service in (IAM, STS):
        for action, operation in service.operations.items():
            harness.query(service.name, Action=action, Unsupported="x")
            is_audited = operation.writes or QUERY_LOGIN.match(action)
            expected = [(action, "admin", "signature")] if is_audited else []
            assert summary(harness.events(), "action", "user", "auth") == expected
    harness.query("iam", Action="CreateUser", UserName="bob")
    [event] = harness.events()
    assert (event["resource"], event["result"]) == ("UserName=bob", "success")
    assert event["resource_id"].endswith(":user/bob")


def test_every_changing_cloudformation_action_leaves_an_event(harness: Harness) -> None:
    [app] = [app for app in harness.control_plane.apps if app.prefix == "/cloudformation"]
    for action, operation in app.table.routes[0].handler.__self__.operations.items():
        harness.query("cloudformation", Action=action, Unsupported="x")
        changes = operation.rule in {
            "stacks:create",
            "stacks:update",
            "stacks:delete",
            "actions:action",
            "resource:signal",
        }
        assert changes == (QUERY_READ.match(action) is None)
        assert summary(harness.events(), "action") == ([(action,)] if changes else [])


def test_an_event_names_the_caller_the_created_resource_and_the_action(harness: Harness) -> None:
    response = harness.call(
        "POST", "/volume/v3/volumes", {"volume": {"size": 1, "name": "private"}}
    )
    volume_id = json.loads(response.body)["volume"]["id"]
    [event] = harness.events()
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z", event.pop("time"))
    assert event.pop("user_id")
    assert event == {
        "type": "audit",
        "stream": "changes",
        "auth": "token",
        "user": "admin",
        "project": "admin",
        "project_id": harness.project,
        "api": "volume",
        "action": "POST",
        "resource": "/volume/v3/volumes",
        "resource_id": volume_id,
        "result": "success",
        "status": 202,
        "peer": "192.0.2.7",
        "request_id": dict(response.headers)["x-openstack-request-id"],
    }
    harness.call("GET", f"/volume/v3/volumes/{volume_id}")
    harness.call("POST", "/compute/v2.1/servers/none/action", {"reboot": {"type": "HARD"}})
    assert summary(harness.events(), "action", "result", "stream") == [
        ("reboot", "error", "refused")
    ]


def test_logins_name_only_existing_users(harness: Harness) -> None:
    for name, password in (("admin", "wrong"), ("hunter2", "admin"), ("admin", SECRETS.key)):
        user = {"name": name, "domain": {"id": "default"}, "password": password}
        identity = {"methods": ["password"], "password": {"user": user}}
        harness.call("POST", "/identity/v3/auth/tokens", {"auth": {"identity": identity}})
    assert summary(harness.events(), "stream", "user", "auth", "result") == [
        ("logins", "admin", "login", "success"),
        ("unauthenticated", "", "failed", "denied"),
        ("unauthenticated", "admin", "failed", "denied"),
    ]


def test_calls_of_a_stack_name_its_owner_and_the_request_that_created_it(harness: Harness) -> None:
    resources = {"net": {"type": "OS::Neutron::Net"}, "user": {"type": "AWS::IAM::User"}}
    template = {"heat_template_version": "2018-08-31", "resources": resources}
    path = f"/orchestration/v1/{harness.project}/stacks"
    response = harness.call("POST", path, {"stack_name": "audited", "template": template})
    harness.admin.until("/console/stacks", "omplete")
    request_id = dict(response.headers)["x-openstack-request-id"]
    assert summary(harness.events(), "api", "user", "auth", "result", "parent_request_id") == [
        ("iam", "admin", "internal", "success", request_id),
        ("network", "admin", "internal", "success", request_id),
        ("orchestration", "admin", "token", "success", ""),
    ]


def test_every_s3_bucket_change_leaves_an_event(harness: Harness) -> None:
    harness.s3("PUT", "/photos")
    harness.s3("PUT", "/photos/object")
    assert summary(harness.events(), "action", "resource", "user", "result") == [
        ("CreateBucket", f"{SECRETS.account}/photos", "admin", "success")
    ]
    for name, operation in OPERATIONS.items():
        if operation.level == BUCKET and operation.built:
            harness.s3(
                operation.method, f"/photos?{operation.selector}".rstrip("?"), secret="wrong"
            )
            changes = name.startswith(("Put", "Create", "Delete")) and name != "DeleteObjects"
            expected = [(name, "admin", "failed", "denied")] if changes else []
            assert summary(harness.events(), "action", "user", "auth", "result") == expected


def test_swift_account_and_container_changes_leave_events(harness: Harness) -> None:
    headers, account = {"X-Auth-Token": harness.admin.token}, f"/v1/{SECRETS.account}"
    for method, path in (("POST", ""), ("PUT", "/c"), ("POST", "/c"), ("PUT", "/c/o")):
        assert harness.objects(method, account + path, headers).status < 300
    harness.objects("POST", f"{account}?bulk-delete", headers, b"/c/o\n/c\n")
    harness.objects("DELETE", f"{account}/c", {})
    assert summary(harness.events(), "action", "user", "result") == [
        ("DeleteContainer", "", "denied"),
        ("DeleteContainer", "admin", "success"),
        ("PostAccount", "admin", "success"),
        ("PostContainer", "admin", "success"),
        ("PutContainer", "admin", "success"),
    ]


def test_floods_stay_within_their_space_and_displace_no_change(tmp_path: Path) -> None:
    audit_log, user = AuditLog(), Actor(TOKEN, "eve", "1")
    audit_log.open(tmp_path, LogSettings(audit_mib=8))
    audit_log.record(user, Operation("compute", "DELETE", "/evidence"), "success", 1)
    flood = Operation("compute", "POST", "x" * 4000)
    for _ in range(600):
        audit_log.record(ANONYMOUS_ACTOR, flood, "denied", 1)
        audit_log.record(user, flood, "denied", 1)
        audit_log.record(user, flood._replace(is_login=True), "success", 1)
    assert "/evidence" in (tmp_path / "changes.log").read_text()
    assert 2.5 * 2**20 < sum(path.stat().st_size for path in tmp_path.iterdir()) < 3.1 * 2**20


@pytest.mark.parametrize(("result", "is_login"), [("success", True), ("denied", False)])
def test_a_project_displaces_only_its_own_excess(tmp_path: Path, result: str, is_login) -> None:
    audit_log, eve = AuditLog(), Actor(TOKEN, project_id="eve")
    audit_log.open(tmp_path, LogSettings(audit_mib=8))

    def record(actor: Actor, resource: str) -> None:
        audit_log.record(actor, Operation("compute", "POST", resource, "", is_login), result, 1)

    record(eve, "/first")
    for number in range(600):
        record(Actor(TOKEN, project_id="alice") if number == 9 else eve, f"/{number}".ljust(999))
        record(eve, "x" * 4000)
    text = "".join(path.read_text() for path in tmp_path.iterdir())
    assert [name in text for name in ('"/first', '"/9 ', '"/10 ', '"/599 ')] == [1, 1, 0, 1]


def test_regular_events_take_space_from_the_overflow(tmp_path: Path) -> None:
    audit_log, change = AuditLog(), Operation("compute", "POST", "x" * 4000)
    audit_log.open(tmp_path, LogSettings(audit_mib=8))
    for number in range(4000):
        project_id = "eve" if number < 2200 else str(number)
        audit_log.record(Actor(TOKEN, project_id=project_id), change, "success", 1)
    sizes = {path.name: path.stat().st_size for path in tmp_path.iterdir()}
    assert sum(sizes.values()) < 8.1 * 2**20
    assert sum(size for name, size in sizes.items() if "overflow" not in name) > 5 * 2**20


def test_the_spelling_of_a_path_does_not_hide_the_resource(harness: Harness) -> None:
    for path in ("/identity" + "/" * 5000 + "v3/regions/ab", "/identity/v3/regions/%61%62/"):
        harness.call("POST", "/identity/v3/regions", {"region": {"id": "ab"}})
        harness.events()
        assert harness.call("DELETE", path).status == 204
        assert summary(harness.events(), "resource") == [("/identity/v3/regions/ab",)]
    harness.s3("PUT", "/users1.backup")
    assert summary(harness.events(), "resource") == [(f"{SECRETS.account}/users1.backup",)]


@pytest.mark.parametrize("name", ["x" * 5000, "token=", 'secret="', "x-key:", "token%3Dhunter2"])
def test_a_segment_does_not_hide_later_segments(tmp_path: Path, name: str) -> None:
    audit_log, path = AuditLog(), canonical_path(f"/stacks/{name}/evidence")
    audit_log.open(tmp_path, LogSettings())
    audit_log.record(Actor(TOKEN), Operation("orchestration", "DELETE", path), "success", 1)
    text = (tmp_path / "changes.log").read_text()
    assert '/evidence"' in text
    assert "hunter2" not in text


def test_a_daemon_syncs_its_events(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    audit_log, synced = AuditLog(), []
    audit_log.open(tmp_path, LogSettings())
    audit_log.record(Actor(TOKEN), Operation("compute", "DELETE", "/kept"), "success", 1)

    async def stop(_seconds: float) -> None:
        raise EOFError

    monkeypatch.setattr(daemon_log, "AUDIT", audit_log)
    monkeypatch.setattr(asyncio, "sleep", stop)
    monkeypatch.setattr(os, "fdatasync", lambda fd: synced.append(os.fstat(fd).st_ino))
    with pytest.raises(EOFError):
        asyncio.run(daemon_log.rotate_forever(tmp_path / "apid.log", LogSettings()))
    assert synced == [(tmp_path / "changes.log").stat().st_ino]
    assert not audit_log.take_unsynced()


def test_events_expire_by_day(tmp_path: Path) -> None:
    audit_log, path = AuditLog(), tmp_path / "changes.log"
    audit_log.open(tmp_path, LogSettings())
    audit_log.record(Actor(TOKEN), Operation("compute", "DELETE", "/old"), "success", 1)
    os.utime(path, (0, 0))
    audit_log.record(Actor(TOKEN), Operation("compute", "DELETE", "/new"), "success", 10**15)
    assert rotated_files(path) == []
    assert [json.loads(line)["resource"] for line in path.read_text().splitlines()] == ["/new"]


def test_an_event_that_cannot_be_written_goes_to_the_daemon_log(tmp_path: Path, caplog) -> None:
    audit_log = AuditLog()
    audit_log.open(tmp_path / "missing" / "audit", LogSettings())
    audit_log.record(Actor(TOKEN), Operation("compute", "DELETE", "/kept"), "success", 1)
    assert "/kept" in caplog.text
