"""Fixture cloud with a victim's resources and callers that must not touch them.

The victim is a member of a project in a separate domain. The unauthorized callers are:

- A member of another project.
- A manager of another domain.
- A reader in the victim's project.
- The victim's application credential, restricted to one request.
- A trustee with the role `reader`.
- The victim's expired token.
- An anonymous client.
"""

from __future__ import annotations

import http.client
import json
import time
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import msgspec

from core.auth.authenticator import Authenticator
from core.auth.keyring import Keyring
from core.auth.revocation import RevocationList
from core.auth.token import encrypt_identity
from core.installation import Installation
from core.real import RealEnv
from tests.access.matrix import RESOURCE_SPECS
from tests.access.victim_resources import PLACEHOLDER
from tests.support import load_clock
from tests.support.running_cloud import RunningCloud

OCTET_STREAM = "application/octet-stream"
JSON_PATCH_TYPE = "application/openstack-images-v2.1-json-patch"
PASSWORD = "correct horse battery"
WAIT_S = 60.0


class Reply(NamedTuple):
    """An HTTP response: status, headers and body."""

    status: int
    headers: http.client.HTTPMessage
    body: Any


def connection(url: str) -> http.client.HTTPConnection:
    """Return a connection to the URL's host, which reconnects after being closed."""
    url_parts = urlsplit(url)
    return http.client.HTTPConnection(str(url_parts.hostname), url_parts.port, timeout=WAIT_S)


class VictimCloud:
    """API client for a running cloud, with the victim's lazily created resources."""

    def __init__(self, running: RunningCloud) -> None:
        self._running = running
        self._control = connection(running.env["OS_AUTH_URL"])
        self._objects = connection(running.env["AWS_ENDPOINT_URL"])
        self.victim = ""
        name, project = running.env["OS_USERNAME"], running.env["OS_PROJECT_NAME"]
        scope = {"project": {"name": project, "domain": {"id": "default"}}}
        self.admin = self._login(name, running.env["OS_PASSWORD"], "default", scope)
        self._roles = {
            row["name"]: row["id"] for row in self.get(self.admin, "identity", "/v3/roles")["roles"]
        }
        self.domain = self._domain("victims")
        self.project = self._project("victim", self.domain)
        self.user, self.victim = self._user("victim", self.domain, self.project, "member")
        self._resource_ids = {"domain": self.domain, "project": self.project, "user": self.user}
        self.callers = self._callers()
        for kind in RESOURCE_SPECS:
            self.resource_id(kind)
        for path in ("c", "c/o"):
            reply = self.call(self.victim, "PUT", "object", f"/v1/AUTH_{self.project}/{path}")
            assert reply.status == 201, reply

    # -- Requests ---------------------------------------------------------------------------------

    def call(
        self,
        token: str,
        method: str,
        service: str,
        path: str,
        body: Any = None,
        version: str = "latest",
    ) -> Reply:
        """Send one request with microversion `version`.

        `body` is sent as JSON, or raw if it is a string. For the object store, it holds the request
        headers.
        """
        if service == "object":
            return self._exchange(
                self._objects, method, path, None, {**(body or {}), "X-Auth-Token": token}
            )
        data = body.encode() if isinstance(body, str) else json.dumps(body).encode()
        content_type = OCTET_STREAM if isinstance(body, str) else "application/json"
        if (service, method) == ("image", "PATCH"):
            content_type = JSON_PATCH_TYPE
        headers = {
            "Content-Type": content_type,
            "OpenStack-API-Version": f"{service} {version}",
            "X-Subject-Token": self.victim,
        }
        if token:
            headers["X-Auth-Token"] = token
        payload = None if body is None else data
        return self._exchange(self._control, method, f"/{service}{path}", payload, headers)

    @staticmethod
    def _exchange(
        conn: http.client.HTTPConnection,
        method: str,
        path: str,
        data: bytes | None,
        headers: dict[str, str],
    ) -> Reply:
        conn.request(method, path, data, headers)
        response = conn.getresponse()
        text = response.read()
        conn.close()  # On a slow machine, the server would close an idle connection first.
        try:
            return Reply(response.status, response.headers, json.loads(text))
        except ValueError:
            return Reply(response.status, response.headers, text)

    def get(self, token: str, service: str, path: str) -> Any:
        """GET a path, assert status 200 and return the body."""
        reply = self.call(token, "GET", service, path)
        assert reply.status == 200, (path, reply.body)
        return reply.body

    def _create(self, token: str, service: str, path: str, body: Any, *, key: str = "") -> Any:
        """POST a resource; return the response under `key`, or under the body's key."""
        reply = self.call(token, "POST", service, path, body)
        assert reply.status in {200, 201, 202}, (path, reply.status, reply.body)
        return reply.body[key or next(iter(body))]

    # -- Users and tokens -------------------------------------------------------------------------

    def _login(self, name: str, password: str, domain: str, scope: Any) -> str:
        user = {"name": name, "domain": {"id": domain}, "password": password}
        identity = {"methods": ["password"], "password": {"user": user}}
        return self._token({"identity": identity, "scope": scope})

    def _token(self, auth: Any) -> str:
        reply = self.call("", "POST", "identity", "/v3/auth/tokens", {"auth": auth})
        assert reply.status == 201, reply.body
        return str(reply.headers["X-Subject-Token"])

    def _domain(self, name: str) -> str:
        domain = self._create(self.admin, "identity", "/v3/domains", {"domain": {"name": name}})
        return str(domain["id"])

    def _project(self, name: str, domain: str) -> str:
        body = {"project": {"name": name, "domain_id": domain}}
        return str(self._create(self.admin, "identity", "/v3/projects", body)["id"])

    def _user(self, name: str, domain: str, project: str, role: str) -> tuple[str, str]:
        """Create a user with a role in a project; return its ID and a scoped token."""
        body = {"user": {"name": name, "domain_id": domain, "password": PASSWORD}}
        user_id = str(self._create(self.admin, "identity", "/v3/users", body)["id"])
        self._grant(f"/v3/projects/{project}/users/{user_id}", role)
        return user_id, self._login(name, PASSWORD, domain, {"project": {"id": project}})

    def _grant(self, path: str, role: str) -> None:
        path = f"{path}/roles/{self._roles[role]}"
        assert self.call(self.admin, "PUT", "identity", path).status == 204

    def _callers(self) -> dict[str, str]:
        other_domain = self._domain("elsewhere")
        project = self._project("other", other_domain)
        other, other_token = self._user("other", other_domain, project, "member")
        manager, manager_token = self._user("manager", other_domain, project, "manager")
        self._grant(f"/v3/domains/{other_domain}/users/{manager}", "manager")
        scope = {"domain": {"id": other_domain}}
        return {
            "other": other_token,
            "manager": manager_token,
            "domain manager": self._login("manager", PASSWORD, other_domain, scope),
            "reader": self._user("reader", self.domain, self.project, "reader")[1],
            "credential": self._credential(),
            "trustee": self._trustee(other, other_token),
            "expired": self._expired(),
            "nobody": "",
        }

    def _credential(self) -> str:
        rule = {"service": "compute", "method": "GET", "path": "/v2.1/servers"}
        body = {"application_credential": {"name": "one request", "access_rules": [rule]}}
        path = f"/v3/users/{self.user}/application_credentials"
        credential = self._create(self.victim, "identity", path, body)
        self._resource_ids["application_credential"] = str(credential["id"])
        self._resource_ids["access_rule"] = str(credential["access_rules"][0]["id"])
        proof = {"id": credential["id"], "secret": credential["secret"]}
        methods = ["application_credential"]
        return self._token({"identity": {"methods": methods, "application_credential": proof}})

    def _trustee(self, other: str, other_token: str) -> str:
        trust = {
            "trustor_user_id": self.user,
            "trustee_user_id": other,
            "project_id": self.project,
            "impersonation": True,
            "roles": [{"name": "reader"}],
        }
        created_trust = self._create(
            self.victim, "identity", "/v3/OS-TRUST/trusts", {"trust": trust}
        )
        self._resource_ids["trust"] = str(created_trust["id"])
        self._resource_ids["other_user"] = other
        identity = {"methods": ["token"], "token": {"id": other_token}}
        return self._token(
            {"identity": identity, "scope": {"OS-TRUST:trust": {"id": created_trust["id"]}}}
        )

    def _expired(self) -> str:
        """Return a copy of the victim's token that has already expired."""
        env = RealEnv()
        keyring = Keyring(Installation(self._running.data).keys)
        keyring.load()
        assert keyring.primary is not None
        identity = Authenticator(env, keyring, RevocationList()).verify(self.victim)
        expired = msgspec.structs.replace(identity, expires_us=env.wall_us() - 1_000_000)
        return encrypt_identity(keyring.primary, env.random_bytes(12), expired)

    # -- Resources --------------------------------------------------------------------------------

    def resource_id(self, kind: str) -> str:
        """Return the ID of the victim's resource of this kind, creating it on first use."""
        if kind not in self._resource_ids:
            spec = RESOURCE_SPECS[kind]
            token = self.admin if spec.by_admin else self.victim
            body = self.fill_placeholders(spec.body)
            reply = self.call(
                token, spec.method, spec.service, self.fill_placeholders(spec.path), body
            )
            assert reply.status in {200, 201, 202}, (kind, reply.status, reply.body)
            created = reply.body
            if spec.name not in created:
                created = next(iter(created.values()))
            if isinstance(created, list):
                created = created[0]
            name = str(created[spec.name])
            # Barbican identifies a resource by its URL, which ends with the ID.
            self._resource_ids[kind] = (
                name.rpartition("/")[2] if spec.name.endswith("_ref") else name
            )
            if spec.bytes:
                path = self.fill_placeholders(spec.bytes)
                assert self.call(token, "PUT", spec.service, path, "bytes").status == 204
            if spec.ready:
                self._wait(spec.service, self.fill_placeholders(spec.ready))
        return self._resource_ids[kind]

    def _wait(self, service: str, path: str) -> None:
        deadline = load_clock.now_s() + WAIT_S
        while load_clock.now_s() < deadline:
            response = self.get(self.admin, service, path)
            resource = next(iter(response.values()))
            status = (resource.get("status") or resource["stack_status"]).lower()
            if status in {"active", "available", "complete", "create_complete"}:
                return
            assert not status.startswith("error"), response
            assert not status.endswith("failed"), response
            time.sleep(0.05)
        raise AssertionError(f"{path} is not ready")

    def fill_placeholders(self, value: Any) -> Any:
        """Return `value` with each `<kind>` placeholder replaced by a resource ID."""
        if isinstance(value, str):
            return PLACEHOLDER.sub(lambda match: self.resource_id(match[1]), value)
        if isinstance(value, dict):
            return {
                self.fill_placeholders(key): self.fill_placeholders(item)
                for key, item in value.items()
            }
        return (
            [self.fill_placeholders(item) for item in value] if isinstance(value, list) else value
        )

    def state(self) -> dict[str, Any]:
        """Return the current state of all the victim's resources."""
        responses: dict[str, Any] = {}
        for kind, spec in RESOURCE_SPECS.items():
            token = self.admin if spec.by_admin else self.victim
            reply = self.call(
                token, "GET", spec.service, self.fill_placeholders(f"{spec.path}/<{kind}>")
            )
            responses[kind] = (reply.status, reply.body)
        listing = f"/v1/AUTH_{self.project}/c?format=json"
        responses["objects"] = self.call(self.victim, "GET", "object", listing)[::2]
        return responses
