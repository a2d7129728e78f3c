"""Injection tests that put markup in every text field.

A browser then opens every reachable page and every confirmation dialog.
"""

from __future__ import annotations

import base64
import re
from typing import Any
from urllib.parse import quote, urlencode, urlsplit

import pytest

from dashboard.app import PAGES, find_route
from tests.dashboard.browser import site_of
from tests.dashboard.cloud_resources import CloudResources, wait
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]
# For fields that allow at most 64 characters and no slash.
SHORT = "'\"><img id=owned src=x onerror=alert(1)>{{191*7}}"
LONG = (
    f"</title></textarea></pre></svg>{SHORT}<script src=//evil.test/a></script>{{% raw "
    "%}${191*7}"
)
LINK = "javascript:alert(1)//https://evil.test/"
QUERIES = ("begins", "below", "in", "name", "object", "part", "prefix", "project", "server", "id")
LEFT_OUT = ("/download", "/screen")  # These paths lead away from the console.
HARM = """() => [...document.querySelectorAll('#owned, [onerror], [href^="javascript:"], \
[src*="evil.test"]')].map((one) => one.outerHTML)
    .concat(document.documentElement.textContent.match(/>1337|\\$1337/g) ?? [])"""


@pytest.fixture(scope="module")
def cloud(guests: RunningCloud) -> RunningCloud:
    return guests


def fill_objects(resources: CloudResources) -> None:
    s3, bucket_args = resources.s3, {"Bucket": "hostile"}
    s3.create_bucket(**bucket_args)
    s3.put_bucket_versioning(**bucket_args, VersioningConfiguration={"Status": "Enabled"})
    object_args = {
        "Metadata": {"note": LONG},
        "Tagging": urlencode({"a": "b"}),
        "Body": LONG.encode(),
    }
    for name, kind in {SHORT: "text/html", f"{SHORT}/{SHORT}": "image/svg+xml", LINK: LONG}.items():
        s3.put_object(**bucket_args, Key=name, ContentType=kind, **object_args)
    s3.put_object(**bucket_args, Key=f"{SHORT}.png", ContentType="image/png", **object_args)
    s3.delete_object(**bucket_args, Key=f"{SHORT}.png")
    s3.put_object(**bucket_args, Key="shown.png", ContentType="image/png", **object_args)
    bucket_path, post = "/console/bucket/hostile", resources.post
    post(f"{bucket_path}/access/open", below=LONG, sure="yes")
    post(f"{bucket_path}/lifecycle/add", below=LONG, days="30", sure="yes")
    post(f"{bucket_path}/website/serve", index=SHORT, error=LONG)
    rule = {"AllowedOrigins": [LONG.replace("*", "")], "AllowedMethods": ["GET"]}
    s3.put_bucket_cors(**bucket_args, CORSConfiguration={"CORSRules": [rule]})


def fill_machines(resources: CloudResources) -> str:
    """Create compute, network and volume resources with markup, and return the server ID."""
    text_fields: dict[str, Any] = {"name": LONG, "description": LONG}
    make, notes = resources.make, {SHORT: LONG}
    image = make(
        "image",
        "",
        name=LONG,
        disk_format="raw",
        container_format="bare",
        os_distro=LONG,
        tags=[SHORT],
    )
    resources.api_request("PUT", f"/image/v2/images/{image}/file", bytes(512))
    network = make("network", "network", **text_fields)
    subnet = make(
        "subnet", "subnet", network_id=network, ip_version=4, cidr="10.7.0.0/24", **text_fields
    )
    outside = resources.id_of("network", "public")
    router = make("router", "router", external_gateway_info={"network_id": outside}, **text_fields)
    resources.api_request(
        "PUT", f"/network/v2.0/routers/{router}/add_router_interface", {"subnet_id": subnet}
    )
    make("port", "port", network_id=network, device_id=LONG, device_owner=LONG, **text_fields)
    make("address", "floatingip", floating_network_id=outside, description=LONG)
    make("guard", "security_group", **text_fields)
    script = f"#!/bin/sh\ncat > /dev/console <<'END'\n{LONG}\nEND\n"
    server_fields = {"imageRef": resources.id_of("image", "guest"), "networks": [{"uuid": network}]}
    server_fields |= {"flavorRef": resources.id_of("flavor", "tiny"), "metadata": {"note": LONG}}
    server = make(
        "server",
        "server",
        name=LONG,
        user_data=base64.b64encode(script.encode()).decode(),
        **server_fields,
    )
    kind = {"volume_type": {"name": SHORT, "extra_specs": {"ringstack:retention_s": "3600"}}}
    resources.api_request("POST", "/volume/v3/{own}/types", kind)
    volume = make("volume", "volume", size=1, metadata=notes, volume_type=SHORT, **text_fields)
    make("snapshot", "snapshot", volume_id=volume, metadata=notes, **text_fields)
    make("backup", "backup", volume_id=volume, **text_fields)
    resources.post(f"/console/volume/{volume}/attach", server=server)
    watched = {"meter": "cpu_util", "side": "gt", "threshold": "1", "minutes": "1"}
    resources.post(
        "/console/alarms",
        name=LONG,
        server=server,
        url=f"https://evil.test/{SHORT}".replace(" ", ""),
        **watched,
    )
    template = {"heat_template_version": "2018-08-31", "description": LONG}
    parts = {"resources": {SHORT: {"type": "OS::Heat::None"}}, "outputs": {LONG: {"value": LINK}}}
    make("stack", "", stack_name="hostile", template=template | parts, tags=SHORT)
    resources.settle("volume")
    return server


def fill_people(resources: CloudResources) -> None:
    text_fields, post = {"name": SHORT, "description": LONG}, resources.post
    project = resources.make("project", "project", **text_fields)
    user = resources.make("user", "user", email=LONG, **text_fields)
    group = resources.make("group", "group", **text_fields)
    role = resources.api_request("POST", "/identity/v3/roles", {"role": text_fields})["role"]["id"]
    resources.api_request("PUT", f"/identity/v3/groups/{group}/users/{user}")
    for holder in (f"users/{user}", f"groups/{group}", "users/{me}"):
        resources.api_request("PUT", f"/identity/v3/projects/{project}/{holder}/roles/{role}")
    resources.make("credential", "application_credential", **text_fields)
    post(
        "/console/providers",
        name="hostile",
        issuer=f"https://evil.test/{SHORT}",
        claim="sub",
        groups=SHORT,
    )


def look(page: Any, response: Any) -> None:
    assert (response.status < 500, page.evaluate(HARM)) == (True, []), page.url


def open_confirmations(page: Any) -> int:
    """Select everything, press each button that opens a confirmation, and count them."""
    here, buttons = page.url, page.locator("main button", has_text=re.compile("…$"))
    count = buttons.count()
    for number in range(count):
        page.goto(here)
        for box in page.locator("tbody [type=checkbox]").all():
            box.check()
        if buttons.nth(number).is_enabled():
            with page.expect_navigation() as navigation:
                buttons.nth(number).click()
            look(page, navigation.value)
    return int(count)


def test_no_page_executes_injected_markup(page: Any, cloud: RunningCloud) -> None:
    """The fixture also checks for dialogs, CSP violations and cross-origin requests."""
    resources, top = CloudResources(cloud), f"{site_of(cloud)}/console"
    fill_objects(resources)
    fill_people(resources)
    server = fill_machines(resources)
    wait(
        lambda: (
            LONG
            in "".join(
                resources.visitor.get(f"/console/server/{server}").values(
                    "//pre[@class='log']/text()"
                )
            )
        )
    )
    hostile_query = urlencode(dict.fromkeys(QUERIES, LONG))
    left = [
        f"{top}{path}?{hostile_query}"
        for method, path in PAGES
        if method == "GET" and "{" not in path
    ]
    left += [f"{top}/overview", f"{top}/bucket/{quote(SHORT)}", f"{top}/login?next={quote(LINK)}"]
    visited, reached, marked, questions = set(left), set(), set(), 0
    while left:
        look(page, page.goto(left.pop()))
        path = urlsplit(page.url).path.removeprefix("/console")
        if path == "/login":
            continue
        reached.add(find_route("GET", path)[0])
        if "onerror" in page.locator("main").text_content():
            marked.add(path.split("/")[1])
        if hostile_query not in page.url:
            links = page.locator("a[href]").evaluate_all("all => all.map((one) => one.href)")
            new_links = {link.partition("#")[0] for link in links if link.startswith(top)} - visited
            visited |= new_links
            left += (
                link
                for link in new_links
                if not re.search("|".join((*LEFT_OUT, "month=", "span=", "request\\?")), link)
            )
            questions += open_confirmations(page)
    missed = {
        path
        for (method, path), handler in PAGES.items()
        if method == "GET" and handler not in reached
    }
    assert {path for path in missed if not path.endswith(LEFT_OUT)} == set()
    kinds = ("bucket", "server", "volume", "image", "network", "router", "security-group", "stack")
    assert marked >= {*kinds, "alarm", "backups", "user", "group", "project", "provider", "keys"}
    assert questions >= 20
