"""What other tenants can put before a visitor's eyes, and how much work one page can be."""

from __future__ import annotations

import asyncio
import json
import re
from typing import Any
from urllib.request import Request as Asked
from urllib.request import urlopen

import pytest

from core.api.client import Client
from core.http.message import Request, Response
from dashboard.login_links import MOST_OF_ONE, LoginLinks
from dashboard.pages.network.networks import free_range
from dashboard.pages.storage.buckets import path_to
from dashboard.render import TEMPLATES
from dashboard.request_context import ConsoleContext, PageRequest
from dashboard.session import Session
from tests.dashboard.visitor import Visitor
from tests.support.console_harness import ConsoleSite, Person
from tests.support.running_cloud import RunningCloud
from tests.support.virtual_time import World, run


def ask(visitor: Visitor, method: str, path: str, body: Any = b"", **more: str) -> Any:
    """One request to an API with a visitor's token."""
    kind = "application/octet-stream" if isinstance(body, bytes) else "application/json"
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    headers = {
        "X-Auth-Token": visitor.cookie() or "",
        "Content-Type": kind,
        **more,
    }
    with urlopen(Asked(visitor.site + path, data, headers, method=method), timeout=60) as answer:
        return json.loads(answer.read() or b"null")


def test_an_administrator_is_offered_nothing_of_strangers(own_site: ConsoleSite) -> None:
    """The APIs tell administrators of all projects' networks and images, the newest first: a server of his would begin as theirs."""
    own_site.add_host()
    admin, stranger = Person(own_site), Person(own_site)
    project = stranger.get("/console/buckets").values("//option[text()='demo']/@value")
    stranger.post("/console/project", project=project[0])
    stranger.post("/console/networks", name="trap", range="10.9.0.0/24", way="")
    wanted = {"name": "trap", "disk_format": "raw", "container_format": "bare"}
    for owner, name in ((admin, "mine"), (stranger, "trap")):
        made = own_site.ask(owner, "POST", "/image/v2/images", {**wanted, "name": name}).body
        owner.put(f"/console/image/{made['id']}/file", bytes(512))
    network = {"network": {"name": "own"}}
    own = own_site.ask(admin, "POST", "/network/v2.0/networks", network).body["network"]["id"]
    flavor = {"name": "least", "ram": 64, "vcpus": 1, "disk": 1}
    own_site.ask(admin, "POST", "/compute/v2.1/flavors", {"flavor": flavor})
    form = admin.get("/console/servers/new")
    images = form.values("//select[@name='image']/option/text()")
    assert (images[0], images[-1]) == ("mine", "trap (another project's)")
    assert form.values("//select[@name='network']/option/text()") == ["own"]
    assert "trap" not in admin.get("/console/networks").main
    admin.post("/console/networks/delete", network=["", own], sure="yes")
    refused = admin.post("/console/servers/delete", server=["none"] * 1000)
    assert refused.status == 400


@pytest.mark.slow
def test_a_service_that_refuses_breaks_no_page(admin: Visitor, cloud: RunningCloud) -> None:
    """Whatever form its refusal has: Glance sends a page to who does not ask for JSON. What a narrow log-in may not see wants another."""
    token = admin.cookie() or ""
    user = ask(admin, "GET", "/identity/v3/auth/tokens", **{"X-Subject-Token": token})["token"][
        "user"
    ]["id"]
    services = ("identity", "compute", "network")
    rules = [{"service": one, "method": "GET", "path": "/**"} for one in services]
    wanted = {"application_credential": {"name": "look", "access_rules": rules}}
    path = f"/identity/v3/users/{user}/application_credentials"
    made = ask(admin, "POST", path, wanted)["application_credential"]
    known = {"id": made["id"], "secret": made["secret"]}
    identity = {"methods": ["application_credential"], "application_credential": known}
    data = json.dumps({"auth": {"identity": identity}}).encode()
    headers = {"Content-Type": "application/json"}
    with urlopen(Asked(f"{admin.site}/identity/v3/auth/tokens", data, headers)) as answer:
        narrow = answer.headers["X-Subject-Token"]
    visitor = Visitor(cloud)
    assert visitor.get("/console/servers", Cookie=f"{visitor.cookie_name}={narrow}").status == 200
    refused = visitor.get("/console/images", Cookie=f"{visitor.cookie_name}={narrow}")
    assert (refused.status, refused.path) == (200, "/console/login")


def test_a_free_range_is_found_at_once() -> None:
    """However many ranges a project has: this was 23 seconds in which no API answered."""
    assert free_range([*(f"192.168.{at}.0/24" for at in range(100)), "10.0.0.0/8"]) == ""
    assert (
        free_range(["10.0.1.128/25", "10.0.0.0/25", "10.0.0.0/16", "10.2.0.0/16"]) == "10.1.0.0/24"
    )


def test_the_way_to_a_folder_has_an_end() -> None:
    assert [label for label, _ in path_to("b", "a//c/d")] == ["b", "a", "/", "c"]
    assert len(path_to("b", "/" * 16_000)) == 21


def test_a_hundred_volumes_and_a_thousand_servers() -> None:
    """A server is named beside its volume, and nowhere else."""
    made = "2026-12-21T10:00:00.000000"
    volume = {"name": "", "size": 1, "status": "in-use", "attachments": [], "created_at": made}
    rows = [{**volume, "id": str(at)} for at in range(100)]
    rows[7]["attachments"] = [{"server_id": "server-7"}]
    shown = {"rows": rows, "names": {}, "more": "", "snapshots": [], "passing": False}
    session = Session("", "", "a", "", "p")
    servers = {f"server-{at}": f"name-{at}." for at in range(1000)}
    text = TEMPLATES.get_template("volumes.html").render(
        session=session, projects=[], message="", servers=servers, visit={"query": {}}, **shown
    )
    assert re.findall(r"name-\d+", text) == ["name-7"]


def test_tickets_are_nobody_elses_to_end() -> None:
    """Whoever makes many ends his own; a used one is worth nothing, nor is an old one."""

    async def work(world: World) -> None:
        env = world.env()
        tickets = LoginLinks(env)
        victim, other = Session("t", "v", "", "", ""), Session("u", "o", "", "", "")
        wanted = tickets.make(victim)
        many = [tickets.make(other) for _ in range(500)]
        assert tickets.find(wanted) == victim
        assert [tickets.find(one) for one in many].count(other) == MOST_OF_ONE
        assert tickets.find(many[-1]) == other
        tickets.end(many[-1])
        assert tickets.find(many[-1]) is None
        await asyncio.sleep(601)
        assert tickets.find(wanted) is None

    run(work)


def test_apis_know_where_the_browser_is() -> None:
    """Addresses that they tell, as that of a guest's screen, are at the site that it came to."""

    async def work(world: World) -> None:
        async def answer(request: Request) -> Response:
            return Response(200, (), json.dumps(request.site).encode())

        site = ConsoleContext(
            world.env(), answer, Client("http://127.0.0.1"), "", 8080, "", LoginLinks(world.env())
        )
        request = Request("GET", "/console/servers", "", {b"host": b"cloud.test"})
        request.scheme = "https"
        assert (
            await PageRequest(site, request, {}).ask("GET", "/compute")
        ).body == "https://cloud.test"

    run(work)
