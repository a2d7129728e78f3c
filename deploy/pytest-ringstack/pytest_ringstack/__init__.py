"""Clients for a Ringstack test cloud. The fixtures in `pytest_ringstack.plugin` create them."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import ExitStack, closing
from functools import cache, cached_property
from http.client import HTTPConnection
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.parse import urlsplit

TIMEOUT_S = 600


class ControlError(Exception):
    """The test cloud rejected a request to its control API."""


@cache
def _boto_session() -> Any:
    """Return one session for all tests, because each session parses the API models again."""
    import boto3
    import botocore.session

    no_profile = {"profile": (None, None, None, None)}  # AWS_PROFILE describes another cloud.
    return boto3.Session(botocore_session=botocore.session.Session(no_profile))


class Clients:
    """The clients of one user. `env` holds the same credentials as environment variables."""

    def __init__(self, env: dict[str, str]) -> None:
        self.env = env
        self._opened = ExitStack()

    def client(self, service: str, **options: Any) -> Any:
        """Return a boto3 client, for example for `sqs`. `options` go to `boto3.client`."""
        env = self.env
        defaults = {
            "endpoint_url": env.get(f"AWS_ENDPOINT_URL_{service.upper()}", env["AWS_ENDPOINT_URL"]),
            "region_name": env["AWS_REGION"],
            "aws_access_key_id": env["AWS_ACCESS_KEY_ID"],
            "aws_secret_access_key": env["AWS_SECRET_ACCESS_KEY"],
            "verify": env.get("AWS_CA_BUNDLE"),
        }
        return self._opened.enter_context(
            closing(_boto_session().client(service, **defaults | options))
        )

    @cached_property
    def s3(self) -> Any:
        """A boto3 client for S3."""
        return self.client("s3")

    @cached_property
    def openstack(self) -> Any:
        """An openstacksdk connection, which ignores `clouds.yaml` and the environment."""
        import openstack

        names = ("auth_url", "username", "password", "project_name", "region_name")
        names_of_domains = ("user_domain_id", "project_domain_id")
        options: dict[str, Any] = {
            name: self.env[f"OS_{name.upper()}"] for name in (*names, *names_of_domains)
        }
        options["cacert"] = self.env.get("OS_CACERT")
        connection = openstack.connect(load_yaml_config=False, load_envvars=False, **options)
        return self._opened.enter_context(closing(connection))

    def close(self) -> None:
        """Close all clients. The properties open new ones at their next use."""
        self._opened.close()
        for name in ("s3", "openstack"):
            vars(self).pop(name, None)


class Cloud(Clients):
    """A test cloud, with the clients of its administrator.

    `description` is the JSON output of `ringstack test start`. If other processes run tests in the
    cloud (`is_shared`), `reset` and `load` raise ControlError.
    """

    def __init__(self, description: dict[str, Any], *, is_shared: bool = False) -> None:
        super().__init__(description["env"])
        self.description, self._is_shared = description, is_shared

    def request(self, method: str, path: str, body: Any = b"") -> bytes:
        """Send bytes or JSON to the control API, and return the response or raise ControlError."""
        address = urlsplit(self.description["control_url"]).netloc
        headers = {"Authorization": f"Bearer {self.description['control_token']}"}
        with closing(HTTPConnection(address, timeout=TIMEOUT_S)) as connection:
            connection.request(
                method, path, body if isinstance(body, bytes) else json.dumps(body), headers
            )
            with connection.getresponse() as response:
                if response.status != 200:
                    raise ControlError(json.load(response)["error"])
                return response.read()

    def new_project(
        self, roles: Sequence[str] = ("manager",), *, isolated: bool = False
    ) -> Project:
        """Create a project, and a user who has these roles in it.

        Projects that are `isolated` can use the same bucket names.
        """
        created = json.loads(
            self.request("POST", "/projects", {"roles": roles, "isolated": isolated})
        )
        return Project(self, created["project_id"], created["env"])

    def reset(self) -> None:
        """Return the whole cloud to the state in which it started."""
        self._replace_state("POST", "/reset", b"")

    def save(self, path: str | Path) -> None:
        """Write the state of the whole cloud to a file."""
        state = self.request("GET", "/state")
        Path(path).touch(0o600)
        Path(path).write_bytes(state)

    def load(self, path: str | Path) -> None:
        """Replace the state of the whole cloud with that in a file."""
        self._replace_state("PUT", "/state", Path(path).read_bytes())

    def _replace_state(self, method: str, path: str, body: bytes) -> None:
        if self._is_shared:
            raise ControlError(
                "other workers use this cloud: pass --ringstack-per-worker to pytest"
            )
        self.request(method, path, body)
        self.close()


class Project(Clients):
    """A project with one user. Its fault rules affect only its own buckets."""

    def __init__(self, cloud: Cloud, project_id: str, env: dict[str, str]) -> None:
        super().__init__(env)
        self.id, self._cloud = project_id, cloud

    def _request(self, method: str, path: str, body: Any = b"") -> Any:
        return json.loads(self._cloud.request(method, f"{path}?project_id={self.id}", body))

    def add_fault(self, fault: str, **rule: Any) -> None:
        """Add an `error`, `delay`, `truncate` or `lose_response` rule for S3 requests.

        `rule` may have `operation`, `bucket`, `key`, `prefix`, `skip`, `count` (1 by default, None
        for no limit), `code`, `seconds` and `keep_bytes`. An invalid rule raises ControlError.
        """
        self._request("POST", "/faults", {"fault": fault, **rule})

    def clear_faults(self) -> None:
        """Remove the project's remaining rules."""
        self._request("DELETE", "/faults")

    def history(self) -> list[SimpleNamespace]:
        """Return the project's S3 writes and faults, in the order of their arrival.

        An entry has the attributes `operation`, `bucket`, `key`, `fault`, `status`, `committed`,
        `etag` and `version_id`.
        """
        return [SimpleNamespace(**attempt) for attempt in self._request("GET", "/history")]

    def delete(self) -> None:
        """Delete the project and its user."""
        self.close()
        self._request("DELETE", "/projects")
