"""Each form beside its command: one twin gets the form in a browser, the other what the page shows, in a terminal, and the APIs tell the same of both.

The flows are one story, in their order. Everything of a twin bears its name; `{volume}` is the id of the twin's volume.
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

from tests.dashboard.browser import site_of
from tests.dashboard.things import LISTS, PASSING, Things, wait
from tests.support import preloaded, tool_install
from tests.support.running_cloud import BIN, RunningCloud
from tests.support.web_server import WebServer

pytestmark = [pytest.mark.slow, pytest.mark.long]
PLUGINS = ("python-openstackclient==10.5.0", "python-heatclient==5.3.0", "aodhclient==3.12.0")
BY_FORM, BY_COMMAND = "twin-a", "twin-b"
PASSWORD = "a long password, 1"
TEMPLATE = """heat_template_version: 2018-08-31
parameters: {size: {type: number}}
resources: {disk: {type: OS::Cinder::Volume, properties: {size: {get_param: size}}}}
"""
# what no two things share: ids, times of the day, addresses, numbers that the cloud counts up
OWN = re.compile(
    r"[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}|(?<=\d{4}-\d\d-\d\d)[T ][\d:.+]+Z?|(\w\w:){5}\w\w"
    r'|\b(10|172)([.-]\d+){3}|instance-\w+|\br-\w{8}|(segmentation_id|revision_number)": \d+'
)
NOTED = "owner_specified.openstack."  # on each image, by the client and for itself


class Flow(NamedTuple):
    """On `page`, after `first` (boxes to tick, buttons to press): `fields` and `button`, or the command of `tab` with `words` for its capitals."""

    page: str
    button: str
    tab: str
    compared: str  # kinds of things
    fields: str = ""  # NAME=VALUE, as a shell reads words
    words: str = ""
    first: tuple[str, ...] = ()
    sure: str = ""  # the button of the question that follows


def deleting(page: str, compared: str, name: str = "{name}") -> Flow:
    """Tick, ask, and then the button or the command of the question."""
    return Flow(page, "Delete", "delete", compared, first=(f"Select {name}", "Delete…"))


BUCKET, OBJECT = "bucket/{name}", "bucket/{name}/object?name=it's here"
VOLUME, SERVER, GUARD = "volume/{volume}", "server/{server}", "security-group/{guard}"
NAMED, ROUTER = "name={name}", "router/{way}"
# fmt: off
FLOWS = {
    "bucket": Flow("buckets", "Make a bucket", "make", "bucket", NAMED),
    "upload": Flow(BUCKET, "Upload files…", "upload", "bucket", "file={files}/*", "FOLDER={files}"),
    "download": Flow(OBJECT, "Download", "download", "got"),
    "link": Flow(OBJECT, "Make a link", "link", "link"),
    "object deleted": deleting(BUCKET, "bucket", "it's here"),
    "bucket deleted": Flow(BUCKET, "Delete this bucket", "delete", "bucket"),
    "key": Flow("keys", "Make a key for S3", "make for S3", "key"),
    "key deleted": Flow("keys", "Delete…", "delete for S3", "key", "", "KEY={key}", ("Select {key}",), "Delete"),
    "credential": Flow("keys", "Make it", "make", "credential", NAMED),
    "credential deleted": Flow("keys", "Delete", "delete", "credential", first=("Select {name}",)),
    "project": Flow("projects", "Make a project", "make", "project", NAMED),
    "colleague": Flow("project/{project}", "Let in", "let in", "user role", "name={name} role=member"),
    "group": Flow("users", "Make a group", "make a group", "group", NAMED),
    "group joined": Flow("group/{group}", "Take in", "take in", "members", NAMED),
    "group left": Flow("group/{group}", "Take out", "take out", "members", first=("Select {name}",)),
    "locked out": Flow("user/{user}", "Lock out", "lock out", "user"),
    "role taken": Flow("project/{project}", "Take away", "take away", "role", first=("Select member of {name}",)),
    "group let in": Flow("project/{project}", "Let in", "a group", "role", "name={name} role=member", first=("This is a group that exists",)),
    "user deleted": deleting("users", "user"),
    "limits": Flow("project/{project}/limits", "Change limits", "change", "limits", "Servers.cores=40 Volumes.volumes=20 Networks.network=10"),
    "limit of objects": Flow("project/{project}/limits", "Change limits", "objects", "limits", "Objects.bytes=5"),
    "image of a file": Flow("images/new", "Upload it", "file", "image", "name={name} file={disk}", "FORMAT=raw FILE={disk}"),
    "image shared": Flow("image/{image}", "Share with it", "share", "shares", "project=demo", "PROJECT=demo"),
    "image kept": Flow("image/{image}", "Share no longer", "no longer", "shares", "", "PROJECT=demo", ("Select {demo}",)),
    "image opened": Flow("image/{image}", "Change", "who may", "image", "visibility=community"),
    "image deleted": Flow("image/{image}", "Delete", "delete", "image", first=("Delete…",)),
    "image of an address": Flow("images/new", "Fetch it", "address", "image", "name={name} url={url}", "FORMAT=raw URL={url}"),
    "network": Flow("networks", "Make a network", "make", "network subnet port", NAMED),
    "router left": Flow(ROUTER, "Let go", "let go", "port", "", "SUBNET={name}", ("Select {gateway}",)),
    "router joined": Flow(ROUTER, "Join it", "join", "port", "subnet={subnet}", "SUBNET={name}"),
    "security group": Flow("security-groups", "Make a group", "make", "guard", NAMED),
    "rule": Flow(GUARD, "Add rule", "let in", "guard", "port=22 source=range range=192.0.2.0/24", "RANGE=192.0.2.0/24"),
    "rule ended": Flow(GUARD, "Forbid", "forbid", "guard", "", "RULE={rule}", ("Select SSH from 192.0.2.0/24",)),
    "server": Flow("servers/new", "Make it", "make", "server", "name={name} image={guest} flavor={tiny} network={network} key=mine", "IMAGE=guest SIZE=tiny NETWORK={name} KEY=mine"),
    "server guarded": Flow(GUARD, "Put it in", "put in", "server", "server={server}", "SERVER={name}"),
    "server unguarded": Flow(GUARD, "Take out", "take out", "server", "", "SERVER={name}", ("Select {name}",)),
    "address": Flow(SERVER, "Give it an address", "address", "address"),
    "address detached": Flow("addresses", "Detach", "detach", "address", "", "ADDRESS={address}"),
    "address given back": Flow("addresses", "Delete", "delete", "address", first=("Select {address}", "Give back…")),
    "address for nobody": Flow("addresses", "Get an address", "get", "address", "", "NETWORK=public"),
    "address attached": Flow("addresses", "Attach {address}", "attach", "address", "server={server}", "SERVER={name} ADDRESS={address}"),
    "alarm": Flow("alarms", "Watch it", "watch", "alarm", "name={name} server={server} url=https://example.org/hook", "SERVER={server} URL=https://example.org/hook"),
    "alarm deleted": deleting("alarms", "alarm"),
    "volume": Flow("volumes", "Make a volume", "make", "volume", NAMED),
    "attached by its server": Flow(SERVER, "Attach", "attach", "volume", "volume={volume}", "VOLUME={name}"),
    "detached by its server": Flow(SERVER, "Detach {name}", "detach", "volume", "", "VOLUME={name}"),
    "attached": Flow(VOLUME, "Attach", "attach", "volume", "server={server}", "SERVER={name}"),
    "snapshot": Flow(VOLUME, "Take a snapshot", "snapshot", "snapshot", NAMED),
    "backup": Flow("backups", "Make a backup", "make", "backup volume", "name={name} volume={volume}", "VOLUME={name}"),
    "detached": Flow(VOLUME, "Detach", "detach", "volume"),
    "gone back": Flow(VOLUME, "Go back", "go back", "volume", first=("Go back to “{name}”…",)),
    "grown": Flow(VOLUME, "Grow", "grow", "volume", "size=11"),
    "backup restored": Flow("backups", "Make a volume", "restore", "volume backup", "", "BACKUP={name} NAME='{name} restored'"),
    "backup of changes": Flow("backups", "Make a backup", "what changed", "backup volume", "name={name}-more volume={volume}", "NAME={name}-more VOLUME={name}", ("Only what changed since its last one",)),
    "backup deleted": deleting("backups", "backup", "{name}-more"),
    "snapshot restored": Flow(VOLUME, "Restore {name} as a new volume", "restore", "volume", "", "SNAPSHOT={name}"),
    "volume deleted": deleting("volumes", "volume", "{name} restored"),
    "stopped": Flow(SERVER, "Stop", "stop", "server"),
    "image of a server": Flow(SERVER, "Make an image", "image", "image", "name={name}-kept", "NAME={name}-kept"),
    "started": Flow(SERVER, "Start", "start", "server"),
    "server deleted": deleting("servers", "server"),
    "security group deleted": deleting("security-groups", "guard"),
    "network deleted": deleting("networks", "network subnet"),
    "stack": Flow("stacks/new", "Make it", "make", "stack parameters", "name={name} template='{template}' parameters=size:1", "TEMPLATE={hot} KEY=size VALUE=1"),
    "stack changed": Flow("stack/{stack}", "Change it", "parameter", "stack parameters", "parameters=size:2", "KEY=size VALUE=2"),
    "stack of another template": Flow("stack/{stack}", "Change it", "change", "stack parameters", "template='{template}description: new'", "TEMPLATE={hot}.new"),
    "stack deleted": deleting("stacks", "stack"),
    "disk staged": Flow("ring/change", "Stage it", "add", "ring", "directory={mount}", "DIRECTORY={mount}"),
    "disk weighed": Flow("ring/change", "Set", "weigh", "ring", "weight=50", "DISK={device} WEIGHT=50"),
    "disk taken out": Flow("ring/change", "Take out", "take out", "ring", "", "DISK={device}"),
}
# fmt: on


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """With guests, and it fetches images from this machine."""
    running = RunningCloud(tmp_path_factory.mktemp("flows") / "data")
    (running.data / "policy").mkdir(parents=True)
    (running.data / "policy/image-settings.json").write_text('{"download_allow": ["127.0.0.0/8"]}')
    running.up(guests=True)
    running.run("openstack", "keypair", "create", "mine")
    yield running
    running.end()


class Twin(dict[str, str]):
    """The words in braces, and what the APIs tell of the things of one name."""

    def __init__(self, things: Things, home: Path, name: str, **words: str) -> None:
        super().__init__(words, name=name, mount=str(home / "mount"))
        self.things, self.home, self.name = things, home, name
        self.said = ""  # by the page or the command
        self.known: set[str] = set()  # keys and addresses bear no name: a twin's came in its turn
        (home / "mount").mkdir(parents=True)

    def __missing__(self, kind: str) -> str:
        if kind in {"key", "address"}:
            [found] = self.rows(kind)
            return str(found.get("access") or found["floating_ip_address"])
        return str(WORDS[kind](self)) if kind in WORDS else self.things.id_of(kind, self.name)

    def rows(self, kind: str) -> Any:
        """All that is told of its things of a kind."""
        found = self.things.all(kind) if kind in LISTS else []
        if kind in {"key", "address"}:
            return [one for one in found if (one["id"] or one["access"]) in self.known]
        if kind == "port":
            own = [one["id"] for one in self.rows("network")]
            return [one["device_owner"] for one in found if one["network_id"] in own]
        if kind in LISTS:
            return [one for one in found if self.name in str(one["name"] or one)]
        return OTHERS[kind](self)

    def state(self, kinds: str) -> list[str]:
        """The same without what no two things share, in lines."""
        told = json.dumps([self.rows(kind) for kind in kinds.split()], indent=0, default=str)
        told = re.sub(r'("(access|secret|self)": )".*"', r"\1", told.replace(self.name, "TWIN"))
        lines = OWN.sub("…", told).replace(",\n", "\n").splitlines()
        return sorted(one for one in lines if NOTED not in one)


def bucket_of(twin: Twin) -> Any:
    s3 = twin.things.s3
    if twin.name not in [one["Name"] for one in s3.list_buckets()["Buckets"]]:
        return None
    listed = s3.list_objects_v2(Bucket=twin.name).get("Contents", [])
    return [[one["Key"], s3.get_object(Bucket=twin.name, Key=one["Key"])["Body"].read()] for one in listed]  # fmt: skip


def link_of(twin: Twin) -> Any:
    found = re.search(r"http://\S+Signature\S+", twin.said)
    if found is None:
        return None
    with urlopen(found[0], timeout=60) as answer:  # by anybody
        told = dict(parse_qsl(urlsplit(found[0]).query))
        left_s = int(told.get("X-Amz-Expires") or int(told["Expires"]) - time.time())
        return answer.read(), f"{left_s / 3600:.0f} h"


def limits_of(twin: Twin) -> Any:
    page = twin.things.visitor.get(f"/console/project/{twin['project']}/limits")
    paths = "/compute/v2.1/os-quota-sets", "/volume/v3/{own}/os-quota-sets", "/network/v2.0/quotas"
    found = [twin.things.ask("GET", f"{path}/{twin['project']}") for path in paths]
    return found, page.values("//input[@name='Objects.bytes']/@value")


def disks_of(twin: Twin) -> Any:
    wanted = twin.things.ask("GET", "/operate/v1/ring/plan")["wanted"]
    return [one for one in wanted if one["path"] == twin["mount"]]


WORDS: dict[str, Callable[[Twin], Any]] = {
    "device": lambda twin: disks_of(twin)[0]["name"],
    "gateway": lambda twin: twin.rows("subnet")[0]["gateway_ip"],
    "rule": lambda twin: next(
        one["id"] for one in twin.rows("guard")[0]["security_group_rules"] if one["protocol"]
    ),
}
OTHERS: dict[str, Callable[[Twin], Any]] = {
    "bucket": bucket_of,
    "link": link_of,
    "limits": limits_of,
    "ring": lambda twin: [[one["node"], one["weight"]] for one in disks_of(twin)],
    "got": lambda twin: [path.read_text() for path in twin.home.glob("it's here")],
    "members": lambda twin: twin.things.ask("GET", f"/identity/v3/groups/{twin['group']}/users"),
    "shares": lambda twin: twin.things.ask("GET", f"/image/v2/images/{twin['image']}/members"),
    "parameters": lambda twin: [
        twin.things.ask("GET", f"{LISTS['stack']}/{twin.name}/{one['id']}")["stack"]["parameters"]
        for one in twin.rows("stack")
    ],
}


@pytest.fixture(scope="module")
def twins(cloud: RunningCloud) -> Iterator[tuple[Twin, Twin]]:
    home, things, web = cloud.data.parent, Things(cloud), WebServer()
    (home / "files").mkdir()
    (home / "files" / "it's here").write_text("hello")
    (home / "hot.yaml").write_text(TEMPLATE)
    (home / "hot.yaml.new").write_text(f"{TEMPLATE}description: new")
    web.files["/disk.raw"] = os.urandom(1 << 20)
    (home / "disk").write_bytes(web.files["/disk.raw"])
    words = {"files": f"{home}/files", "hot": f"{home}/hot.yaml", "disk": f"{home}/disk"}
    words |= {"guest": things.id_of("image", "guest"), "tiny": things.id_of("flavor", "tiny")}
    words |= {"demo": things.id_of("project", "demo"), "way": things.id_of("router", "router")}
    words |= {"url": f"{web.url}/disk.raw", "template": TEMPLATE}
    first, second = (Twin(things, home / name, name, **words) for name in (BY_FORM, BY_COMMAND))
    yield first, second
    web.close()


def pairs(text: str, twin: Twin) -> dict[str, str]:
    return dict(one.split("=", 1) for one in shlex.split(text.format_map(twin)))


def control(page: Any, name: str, twin: Twin) -> Any:
    """What has this name; of several, that in the twin's row."""
    main, name = page.locator("main"), name.format_map(twin)
    found = main.get_by_label(name, exact=True).or_(
        main.locator("button:enabled, a.button, summary").filter(has_text=re.compile(f"^{name}$"))
    )
    if found.count() < 2:
        return found
    row = main.locator(f"tr:has-text('{twin.name}'), tr:has([title*='{twin.name}'])")
    return row.get_by_role("button", name=name, exact=True)


def by_form(page: Any, flow: Flow, twin: Twin) -> None:
    button = control(page, flow.button, twin)
    for name, value in pairs(flow.fields, twin).items():
        if flow.tab == "upload":
            button.set_input_files(list(Path(value).parent.iterdir()))
            page.get_by_label("Select all 1 shown").wait_for()
            return
        field = button.evaluate_handle("(one, name) => one.form.elements[name]", name).as_element()
        kind = field.evaluate("one => one.type")
        {"file": field.set_input_files, "select-one": field.select_option}.get(kind, field.fill)(value)  # fmt: skip
    if flow.tab == "download":
        with page.expect_download() as download:
            button.click()
        download.value.save_as(twin.home / download.value.suggested_filename)
        return
    for name in filter(None, (flow.button, flow.sure)):
        with page.expect_navigation() as answer:
            control(page, name, twin).click()
        assert answer.value.ok, page.locator("main").inner_text()
    twin.said = page.content().replace("&amp;", "&").replace("<", " <")


def by_command(page: Any, flow: Flow, twin: Twin, cloud: RunningCloud) -> None:
    tab = page.locator(".cmd label").get_by_text(flow.tab, exact=True)
    tab.click()
    shown = tab.locator("xpath=../..").locator("pre:visible").inner_text()
    for word, value in ({"NAME": twin.name} | pairs(flow.words, twin)).items():
        shown = re.sub(rf"\b{word}\b", shlex.quote(value), shown)
    twin.said = in_terminal(shown, cloud, twin.home)


def in_terminal(lines: str, cloud: RunningCloud, home: Path) -> str:
    """What a shell says to lines that must succeed; who asks for a password gets one."""
    clients = preloaded.commands()
    if re.search(r" (stack|alarm|--password-prompt) ", lines):
        clients = tool_install.environment(
            Path("/var/tmp/ringstack-tests-console-clients"), *PLUGINS
        )
    env = {"PATH": f"{clients}:{BIN}:{os.environ['PATH']}", "HOME": str(home), **cloud.env}
    (ours, its), said = pty.openpty(), b""
    files: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), its)
    words = ["timeout", "300", "bash", "-ec", lines]
    with subprocess.Popen(words, env=env, cwd=home, start_new_session=True, **files) as shell:
        os.close(its)
        with contextlib.suppress(OSError):  # how a terminal ends
            while more := os.read(ours, 65536):
                said += more
                if said.rstrip().endswith(b"Password:") and more.strip():
                    os.write(ours, f"{PASSWORD}\n".encode())
    os.close(ours)
    assert shell.returncode == 0, f"{lines}\n{said.decode()}"
    return said.decode()


def turn(page: Any, flow: Flow, twin: Twin, cloud: RunningCloud) -> list[str]:
    """Do it one way or the other: what has become of the twin, which is not what it was."""

    def nameless() -> set[str]:
        return {one["id"] or one["access"] for kind in ("key", "address") for one in twin.things.all(kind)}  # fmt: skip

    def is_done() -> bool:
        twin.known |= nameless() - others
        now = twin.rows(flow.compared.split()[0]), twin.state(flow.compared)
        return now != before and not PASSING.search("\n".join(now[1]))

    before, others = (twin.rows(flow.compared.split()[0]), twin.state(flow.compared)), nameless()
    page.goto(f"{site_of(cloud)}/console/{flow.page.format_map(twin)}")
    for name in flow.first:
        control(page, name, twin).click()
        page.wait_for_load_state()
    if twin.name == BY_FORM:
        by_form(page, flow, twin)
    else:
        by_command(page, flow, twin, cloud)
    wait(is_done)
    assert is_done()
    return twin.state(flow.compared)


@pytest.mark.parametrize("name", FLOWS)
def test_the_command_does_what_the_form_does(
    name: str, page: Any, twins: tuple[Twin, Twin], cloud: RunningCloud
) -> None:
    formed, commanded = (turn(page, FLOWS[name], twin, cloud) for twin in twins)
    assert commanded == formed
