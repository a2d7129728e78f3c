"""A member of a new project in a running cloud, with clients for every API."""

from __future__ import annotations

import http.client
import json
import secrets
import time
import uuid
from collections.abc import Callable
from functools import cached_property
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import boto3
import pytest
from botocore.config import Config

from tests.support import load_clock
from tests.support.running_cloud import RunningCloud

TIMEOUT_S = 600
POLL_S = 0.2
Send = Callable[[], int]  # Sends a prepared request, and returns the status.


class _Intercepted(BaseException):
    """An exception that carries a signed request out of boto3, past its error handling."""


class Reply(NamedTuple):
    """A response, with its body undecoded."""

    status: int
    raw: bytes
    token: str


def send(method: str, url: str, body: Any, headers: dict[str, str]) -> Reply:
    """Send a request on a new connection. A body other than bytes is sent as JSON."""
    parts = urlsplit(url)
    data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
    connection = http.client.HTTPConnection(parts.netloc, timeout=TIMEOUT_S)
    try:
        target = f"{parts.path}?{parts.query}".rstrip("?")
        connection.request(method, target, data, {"Content-Type": "application/json", **headers})
        response = connection.getresponse()
        return Reply(response.status, response.read(), response.getheader("X-Subject-Token", ""))
    finally:
        connection.close()


class Tenant:
    """A logged-in user. A path is on the API port, unless it starts with `/v1/`."""

    def __init__(self, cloud: RunningCloud, name: str, password: str, project_name: str) -> None:
        self.cloud, self.name, self.password = cloud, name, password
        self.api = cloud.env["OS_AUTH_URL"].partition("/identity")[0]
        self.objects = cloud.env["AWS_ENDPOINT_URL"]
        domain = {"domain": {"id": "default"}}
        user = {"name": name, "password": password, **domain}
        auth = {
            "identity": {"methods": ["password"], "password": {"user": user}},
            "scope": {"project": {"name": project_name, **domain}},
        }
        reply = send("POST", f"{self.api}/identity/v3/auth/tokens", {"auth": auth}, {})
        token = json.loads(reply.raw)["token"]
        self.user_id, self.project_id = token["user"]["id"], token["project"]["id"]
        self.client_id = str(uuid.uuid4())
        self.headers = {"X-Auth-Token": reply.token, "Client-ID": self.client_id}
        self.account = f"/v1/AUTH_{self.project_id}"
        self.last_reply = ""

    @classmethod
    def administrator(cls, cloud: RunningCloud) -> Tenant:
        """Log in as the cloud's administrator."""
        env = cloud.env
        return cls(cloud, env["OS_USERNAME"], env["OS_PASSWORD"], env["OS_PROJECT_NAME"])

    def new_tenant(self, role: str = "member", project: Tenant | None = None) -> Tenant:
        """As an administrator, create a user in a new project, or in another tenant's."""
        name, password = f"t{secrets.token_hex(6)}", secrets.token_hex(16)
        path = "/identity/v3/projects"
        scope = (
            self.call("POST", path, {"project": {"name": name}})
            if project is None
            else self.call("GET", f"{path}/{project.project_id}")
        )["project"]
        body = {"user": {"name": name, "password": password}}
        user_id = self.call("POST", "/identity/v3/users", body)["user"]["id"]
        role_id = self.call("GET", f"/identity/v3/roles?name={role}")["roles"][0]["id"]
        self.call("PUT", f"{path}/{scope['id']}/users/{user_id}/roles/{role_id}")
        return Tenant(self.cloud, name, password, scope["name"])

    def _send(self, method: str, path: str, body: Any, headers: dict[str, str]) -> Reply:
        url = (self.objects if path.startswith("/v1/") else self.api) + path
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        return send(method, url, body, self.headers | named)

    def call(self, method: str, path: str, body: Any = None, **headers: str) -> Any:
        """Send a request that must succeed, and return its JSON body, if it has one."""
        reply = self._send(method, path, body, headers)
        assert reply.status < 300, (method, path[:200], reply.status, reply.raw[:500])
        return json.loads(reply.raw) if reply.raw.startswith((b"{", b"[")) else None

    def prepare(self, method: str, path: str, body: Any = None, **headers: str) -> Send:
        """Encode a request now, so that sending it costs this process little time."""
        if body is not None and not isinstance(body, bytes):
            body = json.dumps(body, separators=(",", ":"), ensure_ascii=False).encode()

        def send_prepared() -> int:
            reply = self._send(method, path, body, headers)
            self.last_reply = reply.raw[:300].decode(errors="replace")
            return reply.status

        return send_prepared

    @cached_property
    def _key(self) -> dict[str, str]:
        path = f"/identity/v3/users/{self.user_id}/credentials/OS-EC2"
        key: dict[str, str] = self.call("POST", path, {"tenant_id": self.project_id})["credential"]
        return key

    def aws(self, service: str, path: str = "") -> Any:
        """Return a boto3 client that neither validates nor retries. `path` is on the API port."""
        config = Config(
            retries={"total_max_attempts": 1}, parameter_validation=False, read_timeout=TIMEOUT_S
        )
        return boto3.client(
            service,
            endpoint_url=self.api + path if path else self.objects,
            region_name=self.cloud.env["AWS_REGION"],
            aws_access_key_id=self._key["access"],
            aws_secret_access_key=self._key["secret"],
            config=config,
        )

    def prepare_aws(self, action: Any, **parameters: Any) -> Send:
        """Encode and sign the call of a boto3 client's method now, like `prepare`."""

        def intercept(request: Any, **_: Any) -> None:
            raise _Intercepted(request)

        action.__self__.meta.events.register("before-send", intercept)
        with pytest.raises(_Intercepted) as caught:
            action(**parameters)
        (request,) = caught.value.args
        body = request.body.encode() if isinstance(request.body, str) else request.body

        def send_prepared() -> int:
            reply = send(request.method, request.url, body, dict(request.headers))
            self.last_reply = reply.raw[:400].decode(errors="replace")
            return reply.status

        return send_prepared

    def wait_for_stack(self, path: str) -> str:
        """Wait until a stack's operation has ended, and return its status."""
        deadline_s = load_clock.now_s() + TIMEOUT_S
        while "PROGRESS" in (stack := self.call("GET", path)["stack"])["stack_status"]:
            assert load_clock.now_s() < deadline_s, stack["stack_status_reason"]
            time.sleep(POLL_S)
        self.last_reply = f"{stack['stack_status']} {stack['stack_status_reason'][:200]}"
        return str(stack["stack_status"])
