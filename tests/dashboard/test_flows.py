"""Tests that each console form and its displayed command have the same effect.

Each flow runs for two sets of resources, called twins. One twin uses the form in a browser, and the
other runs the displayed command in a terminal. The APIs must then report the same state for both.

The flows depend on each other and run in order. Each twin's resources have its name, and `{volume}`
stands for the ID of the twin's volume.
"""

from __future__ import annotations

import contextlib
import json
import os
import pty
import re
import shlex
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, urlsplit
from urllib.request import urlopen

import pytest

from ringstack.dashboard.pages.compute.stack_creation import EXAMPLE_TEXTS
from tests.dashboard.browser import log_in, origin_of, watch_problems
from tests.dashboard.cloud_resources import (
    LIST_PATHS,
    TRANSITIONAL_STATUS,
    CloudResources,
    wait_until,
)
from tests.support import preloaded, tool_install
from tests.support.running_cloud import BIN, RunningCloud
from tests.support.servers.web_server import WebServer

pytestmark = [pytest.mark.slow, pytest.mark.long]
PLUGINS = ("python-openstackclient==10.5.0", "python-heatclient==5.3.0", "aodhclient==3.12.0")
BY_FORM, BY_COMMAND = "twin-a", "twin-b"
PASSWORD = "a long password, 1"
TEMPLATE = EXAMPLE_TEXTS["volume"]
NEW_TEMPLATE = TEMPLATE.replace("A block storage volume", "A new volume")
# Values that differ between any two resources: IDs, times of day, addresses and counters.
UNIQUE_VALUES = re.compile(
    r"[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}|(?<=\d{4}-\d\d-\d\d)[T ][\d:.+]+Z?|(\w\w:){5}\w\w"
    r'|\b(10|172)([.-]\d+){3}|instance-\w+|\br-\w{8}|(segmentation_id|revision_number)": \d+'
)
# Prefix of the properties that the client adds to each image.
CLIENT_PROPERTY_PREFIX = "owner_specified.openstack."


class Flow(NamedTuple):
    """One action, which can be done through a form or a command.

    Both open `page` and click the controls in `first`. The form then fills `fields` and presses
    `button`. The command is that of `tab`, with `words` replacing its placeholders.
    """

    page: str
    button: str
    tab: str
    compared: str  # The resource types to compare.
    fields: str = ""  # NAME=VALUE pairs, with shell quoting.
    words: str = ""
    first: tuple[str, ...] = ()
    sure: str = ""  # The button of the confirmation that follows.


def delete_flow(page: str, compared: str, name: str = "{name}") -> Flow:
    """Return a flow that selects a resource and then confirms its deletion."""
    return Flow(page, "Delete", "delete", compared, first=(f"Select {name}", "Delete…"))


BUCKET, OBJECT = "bucket/{name}", "bucket/{name}/object?name=it's here"
VOLUME, SERVER, SECURITY_GROUP = "volume/{volume}", "server/{server}", "security-group/{guard}"
NAME_FIELD, ROUTER = "name={name}", "router/{way}"
# fmt: off
FLOWS = {
    "bucket": Flow("buckets", "Create bucket", "create", "bucket", NAME_FIELD),
    "upload": Flow(BUCKET, "Upload files…", "upload", "bucket", "file={files}/*", "FOLDER={files}"),
    "download": Flow(OBJECT, "Download", "download", "got"),
    "link": Flow(
        OBJECT, "Create presigned URL", "presign", "link", "duration=1 unit=hours", "SECONDS=3600",
    ),
    "object deleted": delete_flow(BUCKET, "bucket", "it's here"),
    "bucket deleted": Flow(BUCKET, "Delete this bucket", "delete", "bucket"),
    "key": Flow("keys/new", "Create access key", "create", "key", NAME_FIELD),
    "key deleted": Flow(
        "keys", "Delete…", "delete S3 key", "key", "", "KEY={key}", ("Select {name}",), "Delete",
    ),
    "credential": Flow(
        "keys", "Create", "create", "credential", NAME_FIELD,
        "ROLE=member OTHER_ROLE=reader TIME={next_week}",
    ),
    "credential deleted": Flow("keys", "Delete", "delete", "credential", first=("Select {name}",)),
    "project": Flow("projects", "Create project", "create", "project", NAME_FIELD),
    "colleague": Flow(
        "project/{project}", "Add member", "add member", "user role", NAME_FIELD, "ROLE=member",
    ),
    "group": Flow("users", "Create group", "create group", "group", NAME_FIELD),
    "group joined": Flow("group/{group}", "Add user", "add user", "members", NAME_FIELD),
    "group left": Flow("group/{group}", "Remove", "remove", "members", first=("Select {name}",)),
    "locked out": Flow("user/{user}", "Disable", "disable", "user"),
    "role taken": Flow(
        "project/{project}", "Remove role", "remove role", "role", "", "ROLE=member",
        first=("Select member of {name}",),
    ),
    "group let in": Flow(
        "project/{project}", "Add member", "add group", "role", NAME_FIELD, "ROLE=member",
        first=("More options", "This is an existing group"),
    ),
    "user deleted": delete_flow("users", "user"),
    "limits": Flow(
        "project/{project}/limits", "Update quotas", "update", "limits",
        "Servers.cores=40 Volumes.volumes=20 Networks.network=10",
        "CORES=40 VOLUMES=20 NETWORKS=10",
    ),
    "limit of objects": Flow(
        "project/{project}/limits", "Update quotas", "objects", "limits", "Objects.bytes=5",
        "BYTES=5000000000",
    ),
    "image of a file": Flow(
        "images/new", "Upload", "file", "image", "name={name} file={disk}",
        "FORMAT=raw FILE={disk}",
    ),
    "image shared": Flow(
        "image/{image}", "Share", "share", "shares", "project=demo", "PROJECT=demo",
    ),
    "image kept": Flow(
        "image/{image}", "Stop sharing", "unshare", "shares", "", "PROJECT=demo",
        ("Select {demo}",),
    ),
    "image opened": Flow(
        "image/{image}", "Update", "visibility", "image", "visibility=community",
        "VISIBILITY=community",
    ),
    "image deleted": Flow("image/{image}", "Delete", "delete", "image", first=("Delete…",)),
    "image of an address": Flow(
        "images/new", "Import", "URL", "image", "name={name} url={url}", "FORMAT=raw URL={url}",
    ),
    "network": Flow(
        "networks", "Create network", "create", "network subnet port", NAME_FIELD,
        "CIDR={free_range} ROUTER={way}",
    ),
    "router left": Flow(
        ROUTER, "Remove interface…", "remove interface", "port", "", "SUBNET={name}",
        ("Select {gateway}",), "Remove interface",
    ),
    "router joined": Flow(
        ROUTER, "Add interface", "add interface", "port", "subnet={subnet}", "SUBNET={name}",
    ),
    "security group": Flow("security-groups", "Create group", "create", "guard", NAME_FIELD),
    "rule": Flow(
        SECURITY_GROUP, "Add rule", "add rule", "guard", "port=22 source=range range=192.0.2.0/24",
        "CIDR=192.0.2.0/24 PROTOCOL=tcp PORT=22",
    ),
    "rule ended": Flow(
        SECURITY_GROUP, "Delete rules…", "delete rule", "guard", "", "RULE={rule}",
        ("Select SSH from 192.0.2.0/24",), "Delete rules",
    ),
    "flavor": Flow(
        "flavors", "Create flavor", "create", "flavor", NAME_FIELD,
        "VCPUS=1 RAM_MB=1024 DISK_GB=10",
    ),
    "flavor deleted": delete_flow("flavors", "flavor"),
    "server": Flow(
        "servers/new", "Create", "create", "server",
        "name={name} image={guest} flavor={tiny} network={network} key=mine",
        "IMAGE=guest FLAVOR=tiny NETWORK={name} KEY=mine",
    ),
    "server guarded": Flow(
        SECURITY_GROUP, "Add server", "add server", "server", "server={server}", "SERVER={name}",
    ),
    "server unguarded": Flow(
        SECURITY_GROUP, "Remove…", "remove", "server", "", "SERVER={name}", ("Select {name}",),
        "Remove",
    ),
    "group added to a server": Flow(
        f"{SERVER}/security-groups", "Add security group", "add", "server", "group={guard}",
        "GROUP={name}",
    ),
    "group removed from a server": Flow(
        f"{SERVER}/security-groups", "Remove {name}", "remove", "server", "", "GROUP={name}",
        sure="Remove",
    ),
    "address": Flow(
        f"{SERVER}/floating-ip", "Associate", "allocate", "address", "", "EXTERNAL_NETWORK=public",
    ),
    "address detached": Flow(
        "addresses", "Disassociate…", "disassociate", "address", "", "ADDRESS={address}",
        sure="Disassociate",
    ),
    "address given back": Flow(
        "addresses", "Release", "release", "address", first=("Select {address}", "Release…"),
    ),
    "address for nobody": Flow(
        "addresses", "Allocate", "allocate", "address", "", "NETWORK=public",
    ),
    "address attached": Flow(
        "addresses", "Associate {address}", "associate", "address", "server={server}",
        "SERVER={name} ADDRESS={address}",
    ),
    "alarm": Flow(
        "alarms/new", "Create alarm", "CPU", "alarm",
        "name={name} resource={server} url=https://example.org/hook",
        "SERVER={server} URL=https://example.org/hook OPERATOR=gt THRESHOLD=80 PERIODS=5",
    ),
    "alarm edited": Flow(
        "alarm/{alarm}/edit", "Save", "threshold", "alarm", "threshold=90", "THRESHOLD=90",
    ),
    "alarm disabled": Flow("alarm/{alarm}", "Disable", "disable", "alarm"),
    "alarm deleted": delete_flow("alarms", "alarm"),
    "volume": Flow("volumes", "Create volume", "create", "volume", NAME_FIELD, "SIZE_GB=10"),
    "attached by its server": Flow(
        SERVER, "Attach", "attach", "volume", "volume={volume}", "VOLUME={name}",
    ),
    "detached by its server": Flow(
        SERVER, "Detach {name}", "detach", "volume", "", "VOLUME={name}", sure="Detach",
    ),
    "attached": Flow(VOLUME, "Attach", "attach", "volume", "server={server}", "SERVER={name}"),
    "snapshot": Flow(VOLUME, "Create snapshot", "snapshot", "snapshot", NAME_FIELD),
    "backup": Flow(
        "backups", "Create backup", "create", "backup volume", "name={name} volume={volume}",
        "VOLUME={name}",
    ),
    "detached": Flow(VOLUME, "Detach…", "detach", "volume", sure="Detach"),
    "gone back": Flow(VOLUME, "Revert", "revert", "volume", first=("Revert to “{name}”…",)),
    "grown": Flow(VOLUME, "Extend", "extend", "volume", "size=11", "SIZE_GB=11"),
    "backup restored": Flow(
        "backups", "Create volume", "restore", "volume backup", "",
        "BACKUP={name} NAME='{name} restored'",
    ),
    "backup of changes": Flow(
        "backups", "Create backup", "incremental", "backup volume",
        "name={name}-more volume={volume}", "NAME={name}-more VOLUME={name}",
        ("Incremental backup",),
    ),
    "backup deleted": delete_flow("backups", "backup", "{name}-more"),
    "snapshot restored": Flow(
        VOLUME, "Create volume from snapshot {name}", "restore", "volume", "", "SNAPSHOT={name}",
    ),
    "volume deleted": delete_flow("volumes", "volume", "{name} restored"),
    "stopped": Flow(SERVER, "Stop…", "stop", "server", sure="Stop"),
    "image of a server": Flow(
        SERVER, "Create snapshot", "snapshot", "image", "name={name}-kept", "NAME={name}-kept",
    ),
    "started": Flow(SERVER, "Start", "start", "server"),
    "server deleted": delete_flow("servers", "server"),
    "security group deleted": delete_flow("security-groups", "guard"),
    "network deleted": delete_flow("networks", "network subnet"),
    "stack": Flow(
        "stacks/new?example=volume", "Create stack", "create", "stack parameters",
        "name={name} parameter.size_gb=2", "TEMPLATE={hot} KEY=size_gb VALUE=2",
    ),
    "stack changed": Flow(
        "stack/{stack}/update", "Update stack", "parameter", "stack parameters",
        "parameter.size_gb=3", "KEY=size_gb VALUE=3",
    ),
    "stack of another template": Flow(
        "stack/{stack}/update", "Update stack", "template", "stack parameters",
        "template_file={hot}.new", "TEMPLATE={hot}.new", ("Edit or replace the template",),
    ),
    "stack deleted": delete_flow("stacks", "stack"),
    "disk staged": Flow(
        "ring/change", "Stage change", "add", "ring", "directory={mount}", "DIRECTORY={mount}",
    ),
    "disk weighed": Flow(
        "ring/change", "Set", "set weight", "ring", "weight=50", "DISK={device} WEIGHT=50",
    ),
    "disk taken out": Flow("ring/change", "Remove", "remove", "ring", "", "DISK={device}"),
}
# fmt: on


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A cloud that runs guests and may download images from this machine."""
    running = RunningCloud(tmp_path_factory.mktemp("flows") / "data")
    running.configure({"image.download_allow": ["127.0.0.0/8"]})
    running.up(guests=True)
    running.run("openstack", "keypair", "create", "mine")
    yield running
    running.end()


class Twin(dict[str, str]):
    """One side of the comparison: its placeholder values and its resources' state."""

    def __init__(self, resources: CloudResources, home: Path, name: str, **words: str) -> None:
        super().__init__(words, name=name, mount=str(home / "mount"))
        self.things, self.home, self.name = resources, home, name
        self.said = ""  # The output of the last page or command.
        # IDs of this twin's floating IPs, which have no names.
        self.known: set[str] = set()
        (home / "mount").mkdir(parents=True)

    def __missing__(self, kind: str) -> str:
        if kind == "address":
            [resource] = self.rows(kind)
            return str(resource["floating_ip_address"])
        return (
            str(PLACEHOLDER_LOOKUPS[kind](self))
            if kind in PLACEHOLDER_LOOKUPS
            else self.things.id_of(kind, self.name)
        )

    def rows(self, kind: str) -> Any:
        """Return the API representations of this twin's resources of one type."""
        all_rows = self.things.all(kind) if kind in LIST_PATHS else []
        if kind == "address":
            return [row for row in all_rows if row["id"] in self.known]
        if kind == "port":
            network_ids = [network["id"] for network in self.rows("network")]
            return [port["device_owner"] for port in all_rows if port["network_id"] in network_ids]
        if kind in LIST_PATHS:
            return [row for row in all_rows if self.name in str(row["name"] or row)]
        return STATE_READERS[kind](self)

    def state(self, kinds: str) -> list[str]:
        """Return the twin's resources as sorted lines, without unique values."""
        dump = json.dumps([self.rows(kind) for kind in kinds.split()], indent=0, default=str)
        # An alarm's `state_reason` depends on when its server was first measured.
        dump = re.sub(r'("evaluate_timestamp": )[^,\n]*', r"\1", dump)  # Null until evaluated.
        variable_fields = r'("(access|secret|self|state_reason)": )".*"'
        dump = re.sub(variable_fields, r"\1", dump.replace(self.name, "TWIN"))
        lines = UNIQUE_VALUES.sub("…", dump).replace(",\n", "\n").splitlines()
        return sorted(line for line in lines if CLIENT_PROPERTY_PREFIX not in line)


def read_bucket(twin: Twin) -> Any:
    s3 = twin.things.s3
    if twin.name not in [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]:
        return None
    listed = s3.list_objects_v2(Bucket=twin.name).get("Contents", [])
    return [
        [entry["Key"], s3.get_object(Bucket=twin.name, Key=entry["Key"])["Body"].read()]
        for entry in listed
    ]


def fetch_presigned_link(twin: Twin) -> Any:
    match = re.search(r"http://\S+Signature\S+", twin.said)
    if match is None:
        return None
    with urlopen(match[0], timeout=60) as response:  # Without authentication.
        query = dict(parse_qsl(urlsplit(match[0]).query))
        remaining_s = int(query.get("X-Amz-Expires") or int(query["Expires"]) - time.time())
        return response.read(), f"{remaining_s / 3600:.0f} h"


def get_quotas(twin: Twin) -> Any:
    page = twin.things.visitor.get(f"/console/project/{twin['project']}/limits")
    paths = "/compute/v2.1/os-quota-sets", "/volume/v3/{own}/os-quota-sets", "/network/v2.0/quotas"
    quotas = [twin.things.api_request("GET", f"{path}/{twin['project']}") for path in paths]
    return quotas, page.values("//input[@name='Objects.bytes']/@value")


def get_staged_disks(twin: Twin) -> Any:
    devices = twin.things.api_request("GET", "/operate/v1/ring/plan")["wanted"]
    return [device for device in devices if device["path"] == twin["mount"]]


PLACEHOLDER_LOOKUPS: dict[str, Callable[[Twin], Any]] = {
    "next_week": lambda _: time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(time.time() + 7 * 86400)),
    "free_range": lambda twin: twin.things.visitor.get("/console/networks").values(
        "//input[@name='range']/@value"
    )[0],
    "device": lambda twin: get_staged_disks(twin)[0]["name"],
    "gateway": lambda twin: twin.rows("subnet")[0]["gateway_ip"],
    "rule": lambda twin: next(
        rule["id"] for rule in twin.rows("guard")[0]["security_group_rules"] if rule["protocol"]
    ),
}
STATE_READERS: dict[str, Callable[[Twin], Any]] = {
    "bucket": read_bucket,
    "link": fetch_presigned_link,
    "limits": get_quotas,
    "ring": lambda twin: [[device["node"], device["weight"]] for device in get_staged_disks(twin)],
    "got": lambda twin: [path.read_text() for path in twin.home.glob("it's here")],
    "members": lambda twin: twin.things.api_request(
        "GET", f"/identity/v3/groups/{twin['group']}/users"
    ),
    "shares": lambda twin: twin.things.api_request(
        "GET", f"/image/v2/images/{twin['image']}/members"
    ),
    "parameters": lambda twin: [
        twin.things.api_request("GET", f"{LIST_PATHS['stack']}/{twin.name}/{stack['id']}")["stack"][
            "parameters"
        ]
        for stack in twin.rows("stack")
    ],
}


@pytest.fixture(scope="module")
def twins(cloud: RunningCloud) -> Iterator[tuple[Twin, Twin]]:
    home, resources, web = cloud.data.parent, CloudResources(cloud), WebServer()
    (home / "files").mkdir()
    (home / "files" / "it's here").write_text("hello")
    (home / "hot.yaml").write_text(TEMPLATE)
    (home / "hot.yaml.new").write_text(NEW_TEMPLATE)
    web.files["/disk.raw"] = os.urandom(1 << 20)
    (home / "disk").write_bytes(web.files["/disk.raw"])
    placeholders = {"files": f"{home}/files", "hot": f"{home}/hot.yaml", "disk": f"{home}/disk"}
    placeholders |= {
        "guest": resources.id_of("image", "guest"),
        "tiny": resources.id_of("flavor", "tiny"),
    }
    placeholders |= {
        "demo": resources.id_of("project", "demo"),
        "way": resources.id_of("router", "router"),
    }
    placeholders |= {"url": f"{web.url}/disk.raw"}
    first, second = (
        Twin(resources, home / name, name, **placeholders) for name in (BY_FORM, BY_COMMAND)
    )
    yield first, second
    web.close()


@pytest.fixture(scope="module")
def browser_context(chromium: Any, cloud: RunningCloud) -> Iterator[Any]:
    """A browser session of the administrator. Any problem on any page fails the module."""
    with chromium.new_context(accept_downloads=True) as context:
        problems = watch_problems(context, cloud)
        log_in(context, cloud).goto("data:text/plain,")
        yield context
    assert problems == []


def parse_pairs(text: str, twin: Twin) -> dict[str, str]:
    return dict(pair.split("=", 1) for pair in shlex.split(text.format_map(twin)))


def find_control(page: Any, name: str, twin: Twin) -> Any:
    """Locate the control with this name. If there are several, use the twin's row."""
    main, name = page.locator("main"), name.format_map(twin)
    matches = main.get_by_label(name, exact=True).or_(
        main.locator("button:enabled, a.button, summary").filter(has_text=re.compile(f"^{name}$"))
    )
    if matches.count() < 2:
        return matches
    row = main.locator(f"tr:has-text('{twin.name}'), tr:has([title*='{twin.name}'])")
    return row.get_by_role("button", name=name, exact=True)


def submit_form(page: Any, flow: Flow, twin: Twin) -> None:
    button = find_control(page, flow.button, twin)
    for name, value in parse_pairs(flow.fields, twin).items():
        if flow.tab == "upload":
            button.set_input_files(list(Path(value).parent.iterdir()))
            page.get_by_label("Select all 1 shown").wait_for()
            return
        field = button.evaluate_handle("(one, name) => one.form.elements[name]", name).as_element()
        kind = field.evaluate("one => one.type")
        {"file": field.set_input_files, "select-one": field.select_option}.get(kind, field.fill)(
            value
        )
    if flow.tab == "download":
        with page.expect_download() as download:
            button.click()
        download.value.save_as(twin.home / download.value.suggested_filename)
        return
    for name in filter(None, (flow.button, flow.sure)):
        with page.expect_navigation() as navigation:
            find_control(page, name, twin).click()
        assert navigation.value.ok, page.locator("main").inner_text()
    twin.said = page.content().replace("&amp;", "&").replace("<", " <")


def run_displayed_command(page: Any, flow: Flow, twin: Twin, cloud: RunningCloud) -> None:
    tab = page.locator(".cmd label").get_by_text(flow.tab, exact=True)
    tab.click()
    if page.locator("form[data-preview]").count():
        for name, value in parse_pairs(flow.fields, twin).items():
            page.locator(f"form[data-preview] [name={name}]").fill(value)
        page.locator(".cmd .c1", has_not_text="<FILE>").wait_for()
    command = tab.locator("xpath=../..").locator("pre:visible").inner_text()
    for word, value in ({"NAME": twin.name} | parse_pairs(flow.words, twin)).items():
        command = command.replace(f"<{word}>", shlex.quote(value))
    twin.said = run_in_terminal(command, cloud, twin.home)


def run_in_terminal(lines: str, cloud: RunningCloud, home: Path) -> str:
    """Run shell lines in a terminal, answering password prompts, and return the output.

    The lines must succeed.
    """
    clients = preloaded.commands()
    if re.search(r" (stack|alarm|--password-prompt) ", lines):
        clients = tool_install.environment(
            Path("/var/tmp/ringstack-tests-console-clients"), *PLUGINS
        )
    env = {"PATH": f"{clients}:{BIN}:{os.environ['PATH']}", "HOME": str(home), **cloud.env}
    (master, slave), output = pty.openpty(), b""
    files: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), slave)
    command = ["timeout", "300", "bash", "-ec", lines]
    with subprocess.Popen(command, env=env, cwd=home, start_new_session=True, **files) as shell:
        os.close(slave)
        with contextlib.suppress(OSError):  # Reading a closed terminal raises OSError.
            while chunk := os.read(master, 65536):
                output += chunk
                if output.rstrip().endswith(b"Password:") and chunk.strip():
                    os.write(master, f"{PASSWORD}\n".encode())
    os.close(master)
    assert shell.returncode == 0, f"{lines}\n{output.decode()}"
    return output.decode()


def run_flow(browser_context: Any, flow: Flow, twin: Twin, cloud: RunningCloud) -> list[str]:
    """Run a flow for one twin, wait for its state to change, and return the state."""

    def unnamed_ids() -> set[str]:
        return {resource["id"] for resource in twin.things.all("address")}

    def is_done() -> bool:
        twin.known |= unnamed_ids() - others
        now = twin.rows(flow.compared.split()[0]), twin.state(flow.compared)
        return now != before and not TRANSITIONAL_STATUS.search("\n".join(now[1]))

    before, others = (twin.rows(flow.compared.split()[0]), twin.state(flow.compared)), unnamed_ids()
    # Each twin gets its own tab, because a page that reloads itself can block the next navigation.
    with browser_context.new_page() as page:
        page.goto(f"{origin_of(cloud)}/console/{flow.page.format_map(twin)}")
        for name in flow.first:
            find_control(page, name, twin).click()
            page.wait_for_load_state()
        if twin.name == BY_FORM:
            submit_form(page, flow, twin)
        else:
            run_displayed_command(page, flow, twin, cloud)
    wait_until(is_done)
    assert is_done()
    return twin.state(flow.compared)


@pytest.mark.parametrize("name", FLOWS)
def test_command_has_same_effect_as_form(
    name: str, browser_context: Any, twins: tuple[Twin, Twin], cloud: RunningCloud
) -> None:
    form_state, command_state = (
        run_flow(browser_context, FLOWS[name], twin, cloud) for twin in twins
    )
    assert command_state == form_state
