"""Clients of the OpenStack and AWS APIs, which trust only the cloud's certificate authority."""

from __future__ import annotations

import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

import boto3
import requests

from ringstack.cli.api_client import VERSIONS
from tests.lifecycle.node import Node
from tests.lifecycle.waiting import until

TIMEOUT_S = 300
TOKENS = "/identity/v3/auth/tokens"
_AWS_SESSION, _AWS_LOCK = boto3.Session(), threading.Lock()  # A session is not thread-safe.


class AccessKey(NamedTuple):
    """AWS credentials. Only temporary ones have a token."""

    id: str
    secret: str
    token: str | None = None


class Endpoint:
    """The addresses that `ringstack env` prints on one node, and the clients' CA file."""

    def __init__(self, node: Node, ca_file: Path) -> None:
        self.node, self.ca_file, self.variables = node, str(ca_file), node.variables()
        self.api_url = self.variables["OS_AUTH_URL"].removesuffix("/identity/v3")
        self.object_url = self.variables["AWS_ENDPOINT_URL"]

    def request(self, method: str, path: str, **options: Any) -> requests.Response:
        """Send a request with the options of `requests`. Swift's paths start with `/v1/`."""
        url = (self.object_url if path.startswith("/v1/") else self.api_url) + path
        return requests.request(method, url, verify=self.ca_file, timeout=TIMEOUT_S, **options)

    def aws(self, service: str, key: AccessKey) -> Any:
        """Return a boto3 client with default settings."""
        with _AWS_LOCK:
            return _AWS_SESSION.client(
                service,
                endpoint_url=self.variables.get(
                    f"AWS_ENDPOINT_URL_{service.upper()}", self.object_url
                ),
                region_name=self.variables["AWS_REGION"],
                aws_access_key_id=key.id,
                aws_secret_access_key=key.secret,
                aws_session_token=key.token,
                verify=self.ca_file,
            )

    def administrator(self) -> Session:
        """Log in as the cloud's administrator."""
        names = ("OS_USERNAME", "OS_PASSWORD", "OS_PROJECT_NAME")
        return Session(self, password_login(*(self.variables[name] for name in names)))


def password_login(user: str, password: str, project: str) -> dict[str, Any]:
    """Return the body of a token request for a user and a project of the default domain."""
    domain = {"domain": {"id": "default"}}
    credentials = {"user": {"name": user, "password": password, **domain}}
    identity = {"methods": ["password"], "password": credentials}
    return {"auth": {"identity": identity, "scope": {"project": {"name": project, **domain}}}}


class Session:
    """A login to the OpenStack APIs. It never repeats a request."""

    def __init__(self, endpoint: Endpoint, login: Mapping[str, Any]) -> None:
        response = endpoint.request("POST", TOKENS, json=login)
        assert response.ok, f"The login at {endpoint.api_url} failed: {response.text}"
        self.endpoint, self.token = endpoint, response.headers["X-Subject-Token"]
        self.catalog = response.json()["token"]["catalog"]

    def request(
        self, method: str, path: str, body: Any = None, **headers: str
    ) -> requests.Response:
        """Return any response. `body` is bytes or JSON, and header names use `_` for `-`."""
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        headers |= {"X-Auth-Token": self.token, **VERSIONS.get(path.split("/")[1], {})}
        content = {"data" if isinstance(body, bytes) else "json": body}
        return self.endpoint.request(method, path, headers=headers, **content)

    def call(self, method: str, path: str, body: Any = None, **headers: str) -> Any:
        """Send a request that must succeed, and return its body as parsed JSON or as bytes."""
        response = self.request(method, path, body, **headers)
        assert response.ok, f"{method} {response.url}: {response.status_code} {response.text}"
        is_json = response.content and "json" in response.headers.get("Content-Type", "")
        return response.json() if is_json else response.content

    def show(self, path: str) -> dict[str, Any]:
        """Return a resource, without an envelope such as `{"server": ...}`."""
        return _unwrap(self.call("GET", path))

    def create(self, path: str, kind: str, /, **fields: Any) -> dict[str, Any]:
        """Create and return a resource. `kind` names the envelope, or is empty if there is none."""
        return _unwrap(self.call("POST", path, {kind: fields} if kind else fields))

    def delete(self, path: str) -> None:
        """Delete a resource, and wait until it is gone."""
        self.call("DELETE", path)
        until(lambda: self.request("GET", path).status_code == 404, f"deleting {path}", TIMEOUT_S)

    def id_of(self, path: str, name: str) -> str:
        """Return the ID of the resource with the given name in a collection."""
        resources = self.call("GET", path)[path.rpartition("/")[2]]
        return next(str(resource["id"]) for resource in resources if resource["name"] == name)

    def wait_for(self, path: str, value: object, field: str = "status") -> dict[str, Any]:
        """Return a resource once a field has a value. Fail at once if the resource has failed."""

        def finished() -> dict[str, Any]:
            resource = self.show(path)
            state = str(resource[field]).lower()
            assert not any(word in state for word in ("error", "failed", "killed")), resource
            return resource if resource[field] == value else {}

        return dict(until(finished, f"{field} {value} of {path}", TIMEOUT_S))


def _unwrap(body: dict[str, Any]) -> dict[str, Any]:
    content = next(iter(body.values()))
    return content if len(body) == 1 and isinstance(content, dict) else body
