"""Injection tests that put markup in every text field.

A browser then opens every reachable page and every confirmation dialog.
"""

from __future__ import annotations

import base64
import json
import re
from typing import Any
from urllib.parse import quote, urlencode, urlsplit

import pytest

from ringstack.dashboard.routes import PAGES, find_route
from tests.dashboard.bare_metal_resources import enroll_node
from tests.dashboard.browser import origin_of
from tests.dashboard.cloud_resources import CloudResources, wait_until
from tests.dashboard.data_resources import create_in_cloud
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]
# For fields that allow at most 64 characters and no slash.
SHORT_PAYLOAD = "'\"><img id=owned src=x onerror=alert(1)>{{191*7}}"
LONG_PAYLOAD = (
    f"</title></textarea></pre></svg>{SHORT_PAYLOAD}<script src=//evil.test/a></script>{{% raw "
    "%}${191*7}"
)
LINK_PAYLOAD = "javascript:alert(1)//https://evil.test/"
QUERY_PARAMETERS = (
    "q",
    "begins",
    "below",
    "bucket",
    "in",
    "name",
    "object",
    "part",
    "prefix",
    "project",
    "server",
    "user",
    "id",
)
SKIPPED_PATHS = ("/download", "/screen")  # These paths lead away from the console.
INJECTIONS = """() => [...document.querySelectorAll('#owned, [onerror], [href^="javascript:"], \
[src*="evil.test"]')].map((one) => one.outerHTML)
    .concat(document.documentElement.textContent.match(/>1337|\\$1337/g) ?? [])"""


@pytest.fixture(scope="module")
def cloud(guests: RunningCloud) -> RunningCloud:
    return guests


def create_objects(resources: CloudResources) -> None:
    s3, bucket_args = resources.s3, {"Bucket": "hostile"}
    s3.create_bucket(**bucket_args)
    s3.put_bucket_versioning(**bucket_args, VersioningConfiguration={"Status": "Enabled"})
    object_args = {
        "Metadata": {"note": LONG_PAYLOAD},
        "Tagging": urlencode({"a": "b"}),
        "Body": LONG_PAYLOAD.encode(),
    }
    for name, kind in {
        SHORT_PAYLOAD: "text/html",
        f"{SHORT_PAYLOAD}/{SHORT_PAYLOAD}": "image/svg+xml",
        LINK_PAYLOAD: LONG_PAYLOAD,
    }.items():
        s3.put_object(**bucket_args, Key=name, ContentType=kind, **object_args)
    s3.put_object(**bucket_args, Key=f"{SHORT_PAYLOAD}.png", ContentType="image/png", **object_args)
    s3.delete_object(**bucket_args, Key=f"{SHORT_PAYLOAD}.png")
    s3.put_object(**bucket_args, Key="shown.png", ContentType="image/png", **object_args)
    bucket_path, post = "/console/bucket/hostile", resources.post
    post(f"{bucket_path}/access/open", below=LONG_PAYLOAD, sure="yes")
    post(f"{bucket_path}/lifecycle/add", below=LONG_PAYLOAD, days="30", sure="yes")
    post(f"{bucket_path}/website/serve", index=SHORT_PAYLOAD, error=LONG_PAYLOAD)
    rule = {"AllowedOrigins": [LONG_PAYLOAD.replace("*", "")], "AllowedMethods": ["GET"]}
    s3.put_bucket_cors(**bucket_args, CORSConfiguration={"CORSRules": [rule]})


def create_infrastructure(resources: CloudResources) -> str:
    """Create compute, network and volume resources with markup, and return the server ID."""
    text_fields: dict[str, Any] = {"name": LONG_PAYLOAD, "description": LONG_PAYLOAD}
    make, metadata = resources.create, {SHORT_PAYLOAD: LONG_PAYLOAD}
    image = make(
        "image",
        "",
        name=LONG_PAYLOAD,
        disk_format="raw",
        container_format="bare",
        os_distro=LONG_PAYLOAD,
        tags=[SHORT_PAYLOAD],
    )
    resources.api_request("PUT", f"/image/v2/images/{image}/file", bytes(512))
    network = make("network", "network", **text_fields)
    subnet = make(
        "subnet", "subnet", network_id=network, ip_version=4, cidr="10.7.0.0/24", **text_fields
    )
    external = resources.id_of("network", "public")
    router = make("router", "router", external_gateway_info={"network_id": external}, **text_fields)
    resources.api_request(
        "PUT", f"/network/v2.0/routers/{router}/add_router_interface", {"subnet_id": subnet}
    )
    make(
        "port",
        "port",
        network_id=network,
        device_id=LONG_PAYLOAD,
        device_owner=LONG_PAYLOAD,
        **text_fields,
    )
    make("address", "floatingip", floating_network_id=external, description=LONG_PAYLOAD)
    make("guard", "security_group", **text_fields)
    make("flavor", "flavor", name=LONG_PAYLOAD, ram=256, vcpus=1, disk=100)
    key_pair = resources.api_request(
        "POST", "/compute/v2.1/os-keypairs", {"keypair": {"name": "a"}}
    )
    public_key = " ".join([*key_pair["keypair"]["public_key"].split()[:2], LONG_PAYLOAD])
    resources.post("/console/key-pairs/import", import_name="b", public_key=public_key)
    script = f"#!/bin/sh\ncat > /dev/console <<'END'\n{LONG_PAYLOAD}\nEND\n"
    server_fields = {"imageRef": resources.id_of("image", "guest"), "networks": [{"uuid": network}]}
    server_fields |= {
        "flavorRef": resources.id_of("flavor", "tiny"),
        "metadata": {"note": LONG_PAYLOAD},
    }
    server = make(
        "server",
        "server",
        name=LONG_PAYLOAD,
        user_data=base64.b64encode(script.encode()).decode(),
        **server_fields,
    )
    kind = {
        "volume_type": {"name": SHORT_PAYLOAD, "extra_specs": {"ringstack:retention_s": "3600"}}
    }
    resources.api_request("POST", "/volume/v3/{own}/types", kind)
    volume = make(
        "volume", "volume", size=1, metadata=metadata, volume_type=SHORT_PAYLOAD, **text_fields
    )
    make("snapshot", "snapshot", volume_id=volume, metadata=metadata, **text_fields)
    make("backup", "backup", volume_id=volume, **text_fields)
    resources.post(f"/console/volume/{volume}/attach", server=server)
    alarm_fields = {"metric": "cpu_util", "comparison": "gt", "threshold": "1", "minutes": "1"}
    resources.post(
        "/console/alarms",
        name=LONG_PAYLOAD,
        description=LONG_PAYLOAD,
        resource=server,
        url=f"https://evil.test/{SHORT_PAYLOAD}".replace(" ", ""),
        **alarm_fields,
    )
    rule = {"query": LONG_PAYLOAD, "threshold": 1}
    make("alarm", "", name=SHORT_PAYLOAD, type="prometheus", prometheus_rule=rule)
    template = {"heat_template_version": "2018-08-31", "description": LONG_PAYLOAD}
    parameter = {"type": "string"} | dict.fromkeys(
        ("label", "description", "default"), LONG_PAYLOAD
    )
    parts = {
        "parameter_groups": [{"label": LONG_PAYLOAD, "parameters": [SHORT_PAYLOAD]}],
        "parameters": {
            SHORT_PAYLOAD: parameter,
            "choice": {**parameter, "constraints": [{"allowed_values": [LONG_PAYLOAD]}]},
        },
        "resources": {SHORT_PAYLOAD: {"type": "OS::Heat::None"}},
        "outputs": {LONG_PAYLOAD: {"value": LINK_PAYLOAD}},
    }
    make("stack", "", stack_name="hostile", template=template | parts, tags=SHORT_PAYLOAD)
    resources.settle("volume")
    return server


def create_load_balancer(resources: CloudResources) -> None:
    name_field: dict[str, Any] = {"name": SHORT_PAYLOAD}
    member = {**name_field, "address": "10.7.0.99", "protocol_port": 80}
    pool = {**name_field, "protocol": "HTTP", "lb_algorithm": "ROUND_ROBIN", "members": [member]}
    rule = {"type": "PATH", "compare_type": "CONTAINS", "value": SHORT_PAYLOAD.replace(" ", "/")}
    listener = {**name_field, "protocol": "HTTP", "protocol_port": 80, "default_pool": pool}
    listener["l7policies"] = [{"action": "REJECT", "rules": [rule]}]
    subnet = resources.id_of("subnet", LONG_PAYLOAD)
    resources.create(
        "balancer", "loadbalancer", vip_subnet_id=subnet, listeners=[listener], **name_field
    )
    secret = {"payload": "AA==", "payload_content_encoding": "base64", **name_field}
    secret["payload_content_type"] = "application/octet-stream"
    resources.api_request("POST", "/key-manager/v1/secrets", secret)


def create_queues(resources: CloudResources) -> None:
    resources.post("/console/queues", name="hostile", dead_letter_queue="/new")
    resources.post("/console/queue/hostile/send", body=LONG_PAYLOAD)
    sns = resources.aws_client("sns")
    topic = sns.create_topic(Name="hostile")["TopicArn"]
    endpoint = f"https://evil.test/{SHORT_PAYLOAD}".replace(" ", "")
    sns.subscribe(TopicArn=topic, Protocol="https", Endpoint=endpoint)


def create_identities(resources: CloudResources) -> None:
    text_fields, post = {"name": SHORT_PAYLOAD, "description": LONG_PAYLOAD}, resources.post
    project = resources.create("project", "project", **text_fields)
    user = resources.create("user", "user", email=LONG_PAYLOAD, **text_fields)
    group = resources.create("group", "group", **text_fields)
    role = resources.api_request("POST", "/identity/v3/roles", {"role": text_fields})["role"]["id"]
    resources.api_request("PUT", f"/identity/v3/groups/{group}/users/{user}")
    for actor in (f"users/{user}", f"groups/{group}", "users/{me}"):
        resources.api_request("PUT", f"/identity/v3/projects/{project}/{actor}/roles/{role}")
    post("/console/keys", name=LONG_PAYLOAD, scope="all", permission="read")
    iam_policy = {
        "Statement": {"Sid": LONG_PAYLOAD, "Effect": "Deny", "Action": "*", "Resource": "*"}
    }
    iam = resources.aws_client("iam")
    iam.create_user(UserName="hostile")
    iam.put_user_policy(
        UserName="hostile", PolicyName="hostile", PolicyDocument=json.dumps(iam_policy)
    )
    resources.create("credential", "application_credential", **text_fields)
    post(
        "/console/providers",
        name="hostile",
        issuer=f"https://evil.test/{SHORT_PAYLOAD}",
        claim="sub",
        groups=SHORT_PAYLOAD,
    )


def assert_not_injected(page: Any, response: Any) -> None:
    assert (response.status < 500, page.evaluate(INJECTIONS)) == (True, []), page.url


def open_confirmations(page: Any) -> int:
    """Select everything, press each button that opens a confirmation, and count them."""
    url, buttons = page.url, page.locator("main button", has_text=re.compile("…$"))
    count = buttons.count()
    for number in range(count):
        page.goto(url)
        for box in page.locator("tbody [type=checkbox]").all():
            box.check()
        if buttons.nth(number).is_enabled():
            with page.expect_navigation() as navigation:
                buttons.nth(number).click()
            assert_not_injected(page, navigation.value)
    return int(count)


def test_no_page_executes_injected_markup(page: Any, cloud: RunningCloud) -> None:
    """The fixture also checks for dialogs, CSP violations and cross-origin requests."""
    resources, console_url = CloudResources(cloud), f"{origin_of(cloud)}/console"
    create_objects(resources)
    create_identities(resources)
    create_queues(resources)
    server = create_infrastructure(resources)
    create_load_balancer(resources)
    enroll_node(resources.post, "rack1", 1, SHORT_PAYLOAD)
    instance = create_in_cloud(resources, SHORT_PAYLOAD, LONG_PAYLOAD)
    # A failed instance's pages do not refresh themselves.
    action_path = f"/database/v1.0/{{own}}/instances/{instance}/action"
    resources.api_request("POST", action_path, {"reset_status": {}})
    wait_until(
        lambda: (
            LONG_PAYLOAD
            in "".join(
                resources.visitor.get(f"/console/server/{server}/log").values(
                    "//*[@aria-label='Console log']/pre/text()"
                )
            )
        )
    )
    hostile_query = urlencode(dict.fromkeys(QUERY_PARAMETERS, LONG_PAYLOAD))
    pending = [
        f"{console_url}{path}?{hostile_query}"
        for method, path in PAGES
        if method == "GET" and "{" not in path
    ]
    pending += [
        f"{console_url}/overview",
        f"{console_url}/search?q=onerror",
        f"{console_url}/bucket/{quote(SHORT_PAYLOAD)}",
        f"{console_url}/login?next={quote(LINK_PAYLOAD)}",
    ]
    visited, reached, pages_with_payload, confirmations = set(pending), set(), set(), 0
    while pending:
        assert_not_injected(page, page.goto(pending.pop()))
        path = urlsplit(page.url).path.removeprefix("/console")
        if path == "/login":
            continue
        reached.add(find_route("GET", path)[0])
        if "onerror" in page.locator("main").text_content():
            pages_with_payload.add(path.split("/")[1])
        if hostile_query not in page.url:
            links = page.locator("a[href]").evaluate_all("all => all.map((one) => one.href)")
            new_links = {
                link.partition("#")[0] for link in links if link.startswith(console_url)
            } - visited
            visited |= new_links
            pending += (
                link
                for link in new_links
                if not re.search("|".join((*SKIPPED_PATHS, "month=", "span=", "request\\?")), link)
                and "/docs/" not in link  # The documentation contains no text of users.
            )
            confirmations += open_confirmations(page)
    missed = {
        path
        for (method, path), handler in PAGES.items()
        if method == "GET" and handler not in reached
    }
    assert {path for path in missed if not path.endswith(SKIPPED_PATHS)} == set()
    kinds = ("bucket", "server", "volume", "image", "network", "router", "security-group", "stack")
    assert pages_with_payload >= {
        *kinds,
        "activity",
        "usage",
        "alarm",
        "backups",
        "queue",
        "topics",
        "flavors",
        "user",
        "group",
        "project",
        "provider",
        "keys",
        *("load-balancer", "listener", "pool", "certificates"),
        *("database", "databases", "spark-job", "spark-jobs", "machine"),
    }
    assert confirmations >= 20
