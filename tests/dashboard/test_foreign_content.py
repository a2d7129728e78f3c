"""Tests of content from other tenants, and of limits on the work per page."""

from __future__ import annotations

import asyncio
import json
import re
from collections import Counter
from typing import cast
from urllib.request import Request as Asked
from urllib.request import urlopen

import pytest

from core.http.client import Client
from core.http.message import Request, Response
from ringstack.dashboard.login_links import PER_USER_MAX, LoginLinks
from ringstack.dashboard.pages.network.networks import free_cidr
from ringstack.dashboard.pages.storage.bucket_paths import breadcrumbs
from ringstack.dashboard.render import TEMPLATES
from ringstack.dashboard.request_context import ConsoleContext, PageRequest
from ringstack.dashboard.session import Session
from tests.dashboard.api_setup import api_request
from tests.dashboard.console_client import ConsoleClient
from tests.support.running_cloud import RunningCloud
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser
from tests.support.virtual_time import World, run


def test_admin_is_not_defaulted_to_other_tenants_resources(private_harness: ConsoleHarness) -> None:
    """The APIs list all projects' networks and images for administrators, newest first.

    The server form must not default to those.
    """
    private_harness.add_host()
    admin, other_tenant = ConsoleUser(private_harness), ConsoleUser(private_harness)
    project = other_tenant.get("/console/buckets").values("//option[text()='demo']/@value")
    other_tenant.post("/console/project", project=project[0])
    other_tenant.post("/console/networks", name="trap", range="10.9.0.0/24", way="")
    attributes = {"name": "trap", "disk_format": "raw", "container_format": "bare"}
    for owner, name in ((admin, "mine"), (other_tenant, "trap")):
        image = private_harness.call_api(
            owner, "POST", "/image/v2/images", {**attributes, "name": name}
        ).body
        owner.put(f"/console/image/{image['id']}/file", bytes(512))
    network = {"network": {"name": "own"}}
    network_id = private_harness.call_api(admin, "POST", "/network/v2.0/networks", network).body[
        "network"
    ]["id"]
    subnet = {"network_id": network_id, "ip_version": 4, "cidr": "10.8.0.0/24"}
    private_harness.call_api(admin, "POST", "/network/v2.0/subnets", {"subnet": subnet})
    flavor = {"name": "least", "ram": 64, "vcpus": 1, "disk": 1}
    private_harness.call_api(admin, "POST", "/compute/v2.1/flavors", {"flavor": flavor})
    form = admin.get("/console/servers/new")
    images = form.values("//select[@name='image']/option/text()")
    assert (images[0], images[-1]) == ("mine", "trap (another project's)")
    assert form.values("//select[@name='network']/option/text()") == ["own"]
    assert "trap" not in admin.get("/console/networks").main
    admin.post("/console/networks/delete", network=["", network_id], sure="yes")
    rejected = admin.post("/console/servers/delete", server=["none"] * 1000)
    assert rejected.status == 400


@pytest.mark.slow
def test_service_rejection_breaks_no_page(admin: ConsoleClient, cloud: RunningCloud) -> None:
    """Glance errors are HTML unless JSON is requested. A restricted token leads to login."""
    token = admin.cookie() or ""
    user = api_request(admin, "GET", "/identity/v3/auth/tokens", **{"X-Subject-Token": token})[
        "token"
    ]["user"]["id"]
    services = ("identity", "compute", "network")
    rules = [{"service": service, "method": "GET", "path": "/**"} for service in services]
    body = {"application_credential": {"name": "look", "access_rules": rules}}
    path = f"/identity/v3/users/{user}/application_credentials"
    credential = api_request(admin, "POST", path, body)["application_credential"]
    payload = {"id": credential["id"], "secret": credential["secret"]}
    identity = {"methods": ["application_credential"], "application_credential": payload}
    data = json.dumps({"auth": {"identity": identity}}).encode()
    headers = {"Content-Type": "application/json"}
    with urlopen(Asked(f"{admin.origin}/identity/v3/auth/tokens", data, headers)) as response:
        restricted_token = response.headers["X-Subject-Token"]
    client = ConsoleClient(cloud)
    assert (
        client.get("/console/servers", Cookie=f"{client.cookie_name}={restricted_token}").status
        == 200
    )
    rejected = client.get("/console/images", Cookie=f"{client.cookie_name}={restricted_token}")
    assert (rejected.status, rejected.path) == (200, "/console/login")


def test_free_range_is_found_quickly() -> None:
    """Regression test: with many ranges, the search blocked all APIs for 23 seconds."""
    assert free_cidr([*(f"192.168.{number}.0/24" for number in range(100)), "10.0.0.0/8"]) == ""
    assert (
        free_cidr(["10.0.1.128/25", "10.0.0.0/25", "10.0.0.0/16", "10.2.0.0/16"]) == "10.1.0.0/24"
    )


def test_breadcrumb_length_is_bounded() -> None:
    assert [label for label, _ in breadcrumbs("b", "a//c/d")] == ["b", "a", "/", "c"]
    assert len(breadcrumbs("b", "/" * 16_000)) == 21


def test_volume_list_does_not_repeat_all_servers() -> None:
    """With 100 volumes and 1,000 servers, a server's name appears only next to its volume."""
    created_at = "2026-12-21T10:00:00.000000"
    volume = {
        "name": "",
        "size": 1,
        "status": "in-use",
        "attachments": [],
        "created_at": created_at,
    }
    rows = [{**volume, "id": str(number)} for number in range(100)]
    rows[7]["attachments"] = [{"server_id": "server-7"}]
    variables = {"rows": rows, "names": {}, "more": "", "snapshots": [], "is_changing": False}
    session = Session("", "", "a", "", "p")
    request = Request("GET", "/console/volumes", "", {})
    servers = {f"server-{number}": f"name-{number}." for number in range(1000)}
    text = TEMPLATES.get_template("volumes.html").render(
        session=session,
        projects=[],
        message="",
        servers=servers,
        types=[],
        page_request=PageRequest(cast("ConsoleContext", None), request, {}),
        **variables,
    )
    assert re.findall(r"name-\d+", text) == ["name-7"]


def test_login_tickets_are_limited_per_user() -> None:
    """A user's new tickets evict only that user's tickets. Used and expired ones are invalid."""

    async def work(world: World) -> None:
        env = world.env()
        tickets = LoginLinks(env)
        victim, other = Session("t", "v", "", "", ""), Session("u", "o", "", "", "")
        victim_ticket = tickets.create(victim)
        many = [tickets.create(other) for _ in range(500)]
        assert tickets.find(victim_ticket) == victim
        assert [tickets.find(ticket) for ticket in many].count(other) == PER_USER_MAX
        assert tickets.find(many[-1]) == other
        tickets.revoke(many[-1])
        assert tickets.find(many[-1]) is None
        await asyncio.sleep(601)
        assert tickets.find(victim_ticket) is None

    run(work)


def test_apis_receive_the_browsers_origin() -> None:
    """URLs that the APIs return, such as a guest console's, must use that origin."""

    async def work(world: World) -> None:
        async def respond(request: Request) -> Response:
            return Response(200, (), json.dumps(request.site).encode())

        env, objects = world.env(), Client("http://127.0.0.1")
        console_context = ConsoleContext(
            env, respond, objects, "", 8080, "", LoginLinks(env), Counter()
        )
        request = Request("GET", "/console/servers", "", {b"host": b"cloud.test"})
        request.scheme = "https"
        assert (
            await PageRequest(console_context, request, {}).call_api("GET", "/compute")
        ).body == "https://cloud.test"

    run(work)
