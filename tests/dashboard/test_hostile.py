"""Everything that can bear words bears markup, and a browser opens every page that can be reached, and every question before a deletion."""

from __future__ import annotations

import base64
import re
from typing import Any
from urllib.parse import quote, urlencode, urlsplit

import pytest

from dashboard.app import PAGES, page_of
from tests.dashboard.browser import site_of
from tests.dashboard.things import Things, wait
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]
SHORT = "'\"><img id=owned src=x onerror=alert(1)>{{191*7}}"  # where 64 characters and no slash fit
LONG = f"</title></textarea></pre></svg>{SHORT}<script src=//evil.test/a></script>{{% raw %}}${{191*7}}"
LINK = "javascript:alert(1)//https://evil.test/"
QUERIES = ("begins", "below", "in", "name", "object", "part", "prefix", "project", "server", "id")
LEFT_OUT = ("/download", "/screen")  # they lead away from the console
HARM = """() => [...document.querySelectorAll('#owned, [onerror], [href^="javascript:"], [src*="evil.test"]')].map((one) => one.outerHTML)
    .concat(document.documentElement.textContent.match(/>1337|\\$1337/g) ?? [])"""


@pytest.fixture(scope="module")
def cloud(guests: RunningCloud) -> RunningCloud:
    return guests


def fill_objects(things: Things) -> None:
    s3, there = things.s3, {"Bucket": "hostile"}
    s3.create_bucket(**there)
    s3.put_bucket_versioning(**there, VersioningConfiguration={"Status": "Enabled"})
    told = {"Metadata": {"note": LONG}, "Tagging": urlencode({"a": "b"}), "Body": LONG.encode()}
    for name, kind in {SHORT: "text/html", f"{SHORT}/{SHORT}": "image/svg+xml", LINK: LONG}.items():
        s3.put_object(**there, Key=name, ContentType=kind, **told)
    s3.put_object(**there, Key=f"{SHORT}.png", ContentType="image/png", **told)
    s3.delete_object(**there, Key=f"{SHORT}.png")
    s3.put_object(**there, Key="shown.png", ContentType="image/png", **told)
    place, post = "/console/bucket/hostile", things.post
    post(f"{place}/access/open", below=LONG, sure="yes")
    post(f"{place}/lifecycle/add", below=LONG, days="30", sure="yes")
    post(f"{place}/website/serve", index=SHORT, error=LONG)
    rule = {"AllowedOrigins": [LONG.replace("*", "")], "AllowedMethods": ["GET"]}
    s3.put_bucket_cors(**there, CORSConfiguration={"CORSRules": [rule]})


def fill_machines(things: Things) -> str:
    """The server's id."""
    named: dict[str, Any] = {"name": LONG, "description": LONG}
    make, notes = things.make, {SHORT: LONG}
    image = make("image", "", name=LONG, disk_format="raw", container_format="bare", os_distro=LONG, tags=[SHORT])  # fmt: skip
    things.ask("PUT", f"/image/v2/images/{image}/file", bytes(512))
    network = make("network", "network", **named)
    subnet = make("subnet", "subnet", network_id=network, ip_version=4, cidr="10.7.0.0/24", **named)
    outside = things.id_of("network", "public")
    router = make("router", "router", external_gateway_info={"network_id": outside}, **named)
    things.ask("PUT", f"/network/v2.0/routers/{router}/add_router_interface", {"subnet_id": subnet})
    make("port", "port", network_id=network, device_id=LONG, device_owner=LONG, **named)
    make("address", "floatingip", floating_network_id=outside, description=LONG)
    make("guard", "security_group", **named)
    script = f"#!/bin/sh\ncat > /dev/console <<'END'\n{LONG}\nEND\n"
    wanted = {"imageRef": things.id_of("image", "guest"), "networks": [{"uuid": network}]}
    wanted |= {"flavorRef": things.id_of("flavor", "tiny"), "metadata": {"note": LONG}}
    server = make("server", "server", name=LONG, user_data=base64.b64encode(script.encode()).decode(), **wanted)  # fmt: skip
    kind = {"volume_type": {"name": SHORT, "extra_specs": {"ringstack:retention_s": "3600"}}}
    things.ask("POST", "/volume/v3/{own}/types", kind)
    volume = make("volume", "volume", size=1, metadata=notes, volume_type=SHORT, **named)
    make("snapshot", "snapshot", volume_id=volume, metadata=notes, **named)
    make("backup", "backup", volume_id=volume, **named)
    things.post(f"/console/volume/{volume}/attach", server=server)
    watched = {"meter": "cpu_util", "side": "gt", "threshold": "1", "minutes": "1"}
    things.post("/console/alarms", name=LONG, server=server, url=f"https://evil.test/{SHORT}".replace(" ", ""), **watched)  # fmt: skip
    template = {"heat_template_version": "2018-08-31", "description": LONG}
    parts = {"resources": {SHORT: {"type": "OS::Heat::None"}}, "outputs": {LONG: {"value": LINK}}}
    make("stack", "", stack_name="hostile", template=template | parts, tags=SHORT)
    things.settle("volume")
    return server


def fill_people(things: Things) -> None:
    named, post = {"name": SHORT, "description": LONG}, things.post
    project = things.make("project", "project", **named)
    user = things.make("user", "user", email=LONG, **named)
    group = things.make("group", "group", **named)
    role = things.ask("POST", "/identity/v3/roles", {"role": named})["role"]["id"]
    things.ask("PUT", f"/identity/v3/groups/{group}/users/{user}")
    for holder in (f"users/{user}", f"groups/{group}", "users/{me}"):
        things.ask("PUT", f"/identity/v3/projects/{project}/{holder}/roles/{role}")
    things.make("credential", "application_credential", **named)
    post("/console/providers", name="hostile", issuer=f"https://evil.test/{SHORT}", claim="sub", groups=SHORT)  # fmt: skip


def look(page: Any, answer: Any) -> None:
    assert (answer.status < 500, page.evaluate(HARM)) == (True, []), page.url


def ask_questions(page: Any) -> int:
    """Press each button that asks before it acts, with everything selected; how many there were."""
    here, buttons = page.url, page.locator("main button", has_text=re.compile("…$"))
    count = buttons.count()
    for number in range(count):
        page.goto(here)
        for box in page.locator("tbody [type=checkbox]").all():
            box.check()
        if buttons.nth(number).is_enabled():
            with page.expect_navigation() as answer:
                buttons.nth(number).click()
            look(page, answer.value)
    return int(count)


def test_no_page_does_what_a_name_says(page: Any, cloud: RunningCloud) -> None:
    """No dialog, no violation of the policy, no request to another origin (the fixture watches); nor is markup taken for markup."""
    things, top = Things(cloud), f"{site_of(cloud)}/console"
    fill_objects(things)
    fill_people(things)
    server = fill_machines(things)
    wait(lambda: LONG in "".join(things.visitor.get(f"/console/server/{server}").values("//pre[@class='log']/text()")))  # fmt: skip
    asked = urlencode(dict.fromkeys(QUERIES, LONG))
    left = [f"{top}{path}?{asked}" for method, path in PAGES if method == "GET" and "{" not in path]
    left += [f"{top}/overview", f"{top}/bucket/{quote(SHORT)}", f"{top}/login?next={quote(LINK)}"]
    seen, reached, marked, questions = set(left), set(), set(), 0
    while left:
        look(page, page.goto(left.pop()))
        path = urlsplit(page.url).path.removeprefix("/console")
        if path == "/login":
            continue
        reached.add(page_of("GET", path)[0])
        if "onerror" in page.locator("main").text_content():
            marked.add(path.split("/")[1])
        if asked not in page.url:
            links = page.locator("a[href]").evaluate_all("all => all.map((one) => one.href)")
            found = {one.partition("#")[0] for one in links if one.startswith(top)} - seen
            seen |= found
            left += (one for one in found if not re.search("|".join((*LEFT_OUT, "month=", "span=", "request\\?")), one))  # fmt: skip
            questions += ask_questions(page)
    missed = {path for (method, path), one in PAGES.items() if method == "GET" and one not in reached}  # fmt: skip
    assert {path for path in missed if not path.endswith(LEFT_OUT)} == set()
    kinds = ("bucket", "server", "volume", "image", "network", "router", "security-group", "stack")
    assert marked >= {*kinds, "alarm", "backups", "user", "group", "project", "provider", "keys"}
    assert questions >= 20
