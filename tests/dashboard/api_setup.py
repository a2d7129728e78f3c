"""API requests that prepare users, servers and measures for console tests."""

from __future__ import annotations

import json
from base64 import b64encode
from typing import Any
from urllib.request import Request as Asked
from urllib.request import urlopen

from core.http.message import Request
from ringstack.dashboard.request_context import PageRequest
from ringstack.dashboard.session import Session
from tests.dashboard.console_client import ConsoleClient, LoadedPage
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser

PUBLIC_KEY = "ssh-ed25519 " + b64encode(b"\0\0\0\x0bssh-ed25519\0\0\0 " + bytes(range(32))).decode()
COMPUTE, VOLUME, METRIC = "/compute/v2.1", "/volume/v3/{}", "/metric/v1"


def api_request(
    client: ConsoleClient, method: str, path: str, body: Any = b"", **extra_headers: str
) -> Any:
    """Send an API request with a console session's token and return the JSON body."""
    content_type = "application/octet-stream" if isinstance(body, bytes) else "application/json"
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    headers = {
        "X-Auth-Token": client.cookie() or "",
        "Content-Type": content_type,
        **extra_headers,
    }
    with urlopen(Asked(client.origin + path, data, headers, method=method), timeout=60) as response:
        return json.loads(response.read() or b"null")


def login_details(page: LoadedPage) -> dict[str, str]:
    """Return the login details that a page shows for a new user."""
    [text] = page.values("//section[@role='status']//pre/text()")
    return dict(line.split(": ", 1) for line in text.splitlines()[1:])


def add_user(
    admin: ConsoleUser, name: str, role: str = "member", path: str = "/console/people"
) -> str:
    """Add a user through the form and return the generated password."""
    return login_details(admin.post(path, name=name, role=role))["Password"]


def api_context(harness: ConsoleHarness, user: ConsoleUser) -> PageRequest:
    context = PageRequest(
        harness.console_context, Request("GET", "/", "", {b"host": b"cloud.test"}), {}
    )
    context.set_session(Session(user.token, "", "", "", ""))
    return context


def create_server(harness: ConsoleHarness, user: ConsoleUser) -> str:
    """Create a server and return its ID. It finds no host, but still has a page."""
    project = harness.call_api(user, "GET", "/identity/v3/auth/projects").body["projects"][0]["id"]
    prefix = VOLUME.format(project)
    disk = harness.call_api(user, "POST", f"{prefix}/volumes", {"volume": {"size": 1}}).body[
        "volume"
    ]
    user.until("/console/volumes", "available")
    boot = {"uuid": disk["id"], "source_type": "volume", "destination_type": "volume"}
    flavor_fields = {"name": "small", "vcpus": 1, "ram": 64, "disk": 0}
    flavor = harness.call_api(
        ConsoleUser(harness), "POST", f"{COMPUTE}/flavors", {"flavor": flavor_fields}
    ).body["flavor"]["id"]
    attributes: dict[str, Any] = {"name": "web", "flavorRef": flavor, "networks": []}
    attributes["block_device_mapping_v2"] = [{**boot, "boot_index": 0}]
    harness.call_api(
        user,
        "POST",
        f"{prefix}/volumes/{disk['id']}/action",
        {"os-set_bootable": {"bootable": True}},
    )
    reply = harness.call_api(user, "POST", f"{COMPUTE}/servers", {"server": attributes})
    assert reply.status == 202, reply
    return str(reply.body["server"]["id"])


def store_measures(harness: ConsoleHarness, server: str, meter: str, *values: float) -> None:
    """Store `values` as if the host had reported them once a minute until now."""
    admin = ConsoleUser(harness)
    project = harness.call_api(
        ConsoleUser(harness, "demo", "demo"), "GET", "/identity/v3/auth/projects"
    )
    resource = {
        "id": server,
        "project_id": project.body["projects"][0]["id"],
        "display_name": "web",
        "host": "node1",
        "flavor_id": "1",
        "flavor_name": "small",
        "metrics": {meter: {"archive_policy_name": "medium"}},
    }
    created = harness.call_api(admin, "POST", f"{METRIC}/resource/instance", resource)
    assert created.status == 201, created
    now_s = harness.env.wall_us() / 1_000_000 - 5
    measures = [
        {"timestamp": now_s - 60 * minutes_ago, "value": value}
        for minutes_ago, value in enumerate(reversed(values))
    ]
    metric = created.body["metrics"][meter]
    assert (
        harness.call_api(admin, "POST", f"{METRIC}/metric/{metric}/measures", measures).status
        == 202
    )
