"""Every "CLI equivalent" is built from its page's state and quoted, or is unable to run.

The commands are extracted from the syntax trees of the templates, so every branch is covered.
"""

from __future__ import annotations

import itertools
import json
import re
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple, cast

import pytest
from jinja2 import nodes

from ringstack.dashboard.pages.storage.lifecycle import FIELDS, cli_configuration
from ringstack.dashboard.pages.storage.s3_client import parse
from ringstack.dashboard.pages.telemetry.alarm_editor import create_commands
from ringstack.dashboard.pages.telemetry.alarm_metrics import METRICS
from ringstack.dashboard.render import CURL, TEMPLATES
from tests.dashboard.console_client import ConsoleClient
from tests.support.running_cloud import RunningCloud
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser

QUOTED, UNQUOTED = "@quoted@", "@unquoted@"
QUOTING_FILTERS = {"shell", "last", "aws", "int"}
# The services generate these values, or accept only UUIDs for them.
ID_ATTRIBUTES = {"id", "uuid", "alarm_id", "user_id", "vip_port_id"}
CHOSEN_IDS = {"provider", "flavor", "mapping", "protocol", "domain"}  # Clients choose their IDs.
PROGRAMS = ("openstack", "aws", "ringstack", "swift", "curl", "rclone", "restic", "s3cmd", "mc")
PROGRAMS += ("ssh", "psql", "mariadb")
PLACEHOLDER = re.compile(r"<[A-Z_]+>")
# Upper-case words and numbers that are part of a command's syntax.
SYNTAX = re.compile(
    r"--os-\w+-api-version [\d.]+|\b(AWS|OS)_\w+|-X [A-Z]+|Status=(ON|OFF)|ROUND_ROBIN"
    r"|REDIRECT_TO_POOL|umask 077|chmod 600|boot_index=0|\n#.*"
)
READS = re.compile(
    r"(?<![\w-])(list|show|ls|status|doctor|why|follow|plan|logs|usage|--help|(get|list)-[\w-]+)\b"
)
# The commands that have an effect as they are copied. Each acts on the resource of its page or on
# the confirmed selection. Either no form affects it, or it follows its form (`data-preview`).
# A tab with alternative labels is listed under the last one.
RUNNABLE = {
    "account": "openstack",
    "activity": "API",
    "alarm": "enable",
    "bucket-access": "block, enable ACLs, unblock, delete policy",
    "bucket": "delete",
    "change-ring": "apply, discard",
    "cloud-backups": "back up now",
    "confirm-delete": "*",
    "database-copies": "promote",
    "database-users": "root",
    "database": "client, restart, delete",
    "delete-stacks": "delete",
    "delete": "delete",
    "iam-user": "create key, enable",
    "image": "accept",
    "images": "accept",
    "keys": "shell, mc, restic",
    "lifecycle": "add rule, delete rules",
    "listener": "delete",
    "load-balancer": "delete",
    "machine-frame": "show, power on, maintenance",
    "move-progress": "move",
    "new-database": "PostgreSQL, MariaDB",
    "new-key": "create",
    "nodes": "add node",
    "object": "download, swift",
    "pool": "delete",
    "project-usage": "API",
    "provider": "enable",
    "queue": "receive, purge",
    "replication": "delete rules",
    "request": "API",
    "ring": "pause, resume, cancel",
    "router": "delete",
    "server-macros": "connect",
    "server-migration": "abort",
    "server-resize": "confirm, revert",
    "server": "ssh, confirm resize, revert resize, stop, reboot, hard reboot, start, "
    "enable evacuation",
    "spark-job": "cancel, logs",
    "stack": "cancel",
    "user": "password, enable",
    "version": "restore, remove, hold",
    "versions": "enable, restore",
    "volume": "detach, revert",
    "website": "delete website, delete cors",
}


class Command(NamedTuple):
    """One variant of a tab's command, with markers in place of the page's values."""

    template: str
    tab: str
    text: str


class Expander:
    """The possible texts of the expressions of one template."""

    def __init__(self, tree: nodes.Template) -> None:
        self.values: dict[str, list[nodes.Node]] = {"curl": [nodes.Const(CURL)]}
        for assignment in tree.find_all(nodes.Assign):
            if isinstance(assignment.target, nodes.Name):
                self.values.setdefault(assignment.target.name, []).append(assignment.node)
        for call in tree.find_all(nodes.Call):
            match call.node:
                case nodes.Getattr(node=nodes.Name(name=name), attr="append"):
                    self.values[name] = [call.args[0]]
                case nodes.Getattr(node=nodes.Name(name=name), attr="update"):
                    self.values[name].append(call.args[0])

    def texts(self, node: nodes.Node | None) -> list[str]:
        match node:
            case None:
                return [""]
            case nodes.Const():
                return [str(node.value)]
            case nodes.Concat():
                return list(map("".join, itertools.product(*map(self.texts, node.nodes))))
            case nodes.CondExpr():
                return self.texts(node.expr1) + self.texts(node.expr2)
            case nodes.Or():
                return self.texts(node.left) + self.texts(node.right)
            case nodes.Name() if node.name in self.values:
                return [text for value in self.values[node.name] for text in self.texts(value)]
            case nodes.Filter(name="join"):
                return self.texts(node.node)
            case nodes.Filter(name="format", node=nodes.Const(value=text)) if text[:2] == "\n#":
                return [text]
            case nodes.Filter(name="sqs_command"):
                return ["aws sqs "]
        return [self._marker(node)]

    def _marker(self, node: nodes.Node) -> str:
        match node:
            case nodes.Filter(name="map", args=[nodes.Const(value="shell")]):
                return QUOTED
            case nodes.Filter() if node.name in QUOTING_FILTERS:
                # Quotes would hide a placeholder or an invented value from the other checks.
                constants = " ".join(str(part.value) for part in node.find_all(nodes.Const))
                return (
                    UNQUOTED
                    if re.search(r"<|\b[A-Z]{3,}\b(?!-)(?<!OS-FEDERATION)", constants)
                    else QUOTED
                )
            case nodes.Getattr() if node.attr in ID_ATTRIBUTES:
                return UNQUOTED if getattr(node.node, "name", "") in CHOSEN_IDS else QUOTED
        return UNQUOTED

    def tabs(self, node: nodes.Node) -> Iterator[tuple[str, str]]:
        """Yield the label and the text of each variant of the tabs in an argument of `command`."""
        match node:
            case nodes.Name():
                for value in self.values.get(node.name, ()):
                    yield from self.tabs(value)
            case nodes.Pair() | nodes.Keyword():
                label = node.key if isinstance(node.key, str) else self.texts(node.key)[-1]
                label = "*" if label == UNQUOTED else label  # The page's state names the tab.
                yield from ((label, text) for text in self.texts(node.value))
            case _:
                for child in node.iter_child_nodes(exclude=("test",)):
                    yield from self.tabs(child)


def commands_in(template: str, source: str) -> Iterator[Command]:
    """Yield the shell commands in a template, without its links, queries and settings."""
    tree = TEMPLATES.parse(source)
    expander = Expander(tree)
    for call in tree.find_all(nodes.Call):
        if getattr(call.node, "name", "") == "command":
            for tab, text in expander.tabs(call.args[0]):
                if re.search(rf"\b({'|'.join(PROGRAMS)}) ", text):
                    yield Command(template, tab, text)


@pytest.fixture(scope="module")
def commands() -> list[Command]:
    sources = {
        path.stem: path.read_text()
        for path in (Path(__file__).parents[2] / "ringstack/dashboard/templates").iterdir()
    }
    extracted = [item for name, text in sources.items() for item in commands_in(name, text)]
    context = cast("Any", SimpleNamespace(session=SimpleNamespace(project_id=QUOTED)))
    for kind in METRICS:
        for tab, text in create_commands(context, kind, "<URL>").items():
            extracted.append(Command("new-alarm", tab, re.sub(r"--granularity \d+", "", text)))
    # The charts of the overview offer only PromQL.
    with_panel = {name for name, text in sources.items() if "CLI equivalent</h2>" in text}
    assert with_panel - {command.template for command in extracted} <= {"overview-charts"}
    return extracted


def defects_of(command: Command) -> list[str]:
    text = SYNTAX.sub("", PLACEHOLDER.sub("", command.text))
    invented = re.findall(r"(?<![\w-])(?:[A-Z][A-Z_]+|\d+)(?![\w-])", text)
    return invented + [UNQUOTED] * (UNQUOTED in command.text)


def test_commands_contain_no_unquoted_or_invented_values(commands: list[Command]) -> None:
    defects = {command[:2]: defects_of(command) for command in commands if defects_of(command)}
    assert defects == {}


@pytest.mark.parametrize(
    "expression",
    [
        '"aws s3 rb " ~ bucket',
        '"openstack quota set --cores 40 " ~ project.id',
        '"aws s3 mb s3://NAME"',
        '"aws s3 mb " ~ ("s3://" ~ "<NAME>")|shell',
        '"openstack identity provider delete " ~ provider.id',
    ],
)
def test_defective_command_is_detected(expression: str) -> None:
    [command] = commands_in("example", '{{ command({"tab": ' + expression + "}) }}")
    assert defects_of(command)


def test_only_reviewed_commands_have_an_effect_as_copied(commands: list[Command]) -> None:
    runnable: dict[str, set[str]] = {}
    for template, tab, text in commands:
        lines = text.replace("\\\n", "").split("\n#")[0].splitlines()
        if not PLACEHOLDER.search(text) and not all(map(READS.search, lines)):
            runnable.setdefault(template, set()).add(tab)
    assert runnable == {template: set(tabs.split(", ")) for template, tabs in RUNNABLE.items()}


def test_placeholders_keep_commands_from_running(commands: list[Command], tmp_path: Path) -> None:
    """Bash runs each command, with functions that record their calls in place of the clients."""
    stubs = [f'{name}() {{ echo "{name} $*" >&3; }}' for name in (*PROGRAMS, "sudo")]
    templates = {command.text for command in commands if PLACEHOLDER.search(command.text)}
    runs = [f"(eval {shlex.quote(text)})" for text in sorted(templates)]
    script = "\n".join(["exec 3>&1 >/dev/null </dev/null", *stubs, *runs, "aws control"])
    calls = subprocess.run(
        ["bash", "-c", script], cwd=tmp_path, capture_output=True, text=True, check=False
    ).stdout.splitlines()
    assert set(calls) - {"openstack token issue -f value -c id"} == {"aws control"}
    assert list(tmp_path.iterdir()) == []


def first_command(user: ConsoleUser | ConsoleClient, path: str) -> str:
    return str(user.get(f"/console/{path}").values("//pre[@class='c1']/text()")[0])


def test_key_command_follows_the_form(private_harness: ConsoleHarness) -> None:
    member = ConsoleUser(private_harness, "demo", "demo")
    form = "name=it's&scope=chosen&bucket=a&bucket=b&permission=read&expires=2999-01-01"
    for query in ("", "bucket=a&permission=read", "preview=1&name=x&scope=chosen"):
        assert "--json @<FILE>" in first_command(member, f"keys/new?{query}")
    words = shlex.split(first_command(member, f"keys/new?preview=1&{form}"))
    key = json.loads(words[words.index("--json") + 1])["access_key"]
    assert (key["name"], key["permission"], key["buckets"]) == ("it's", "read", ["a", "b"])
    assert key["expires_at"] == "2999-01-01T23:59:59Z"


def test_lifecycle_command_keeps_every_part_of_a_rule() -> None:
    rule = parse(
        b"<Rule><ID>7</ID><Filter><And><Prefix/><Tag><Key>a</Key><Value>1</Value></Tag>"
        b"<ObjectSizeLessThan>5</ObjectSizeLessThan></And></Filter>"
        b"<Transition><Days>0</Days><StorageClass>COLD</StorageClass></Transition></Rule>"
    )
    form = dict.fromkeys(FIELDS, "")
    assert cli_configuration([rule], form) == ""
    kept, added = json.loads(cli_configuration([rule], form | {"old_days": "2"}))["Rules"]
    conditions = {"Prefix": "", "Tags": [{"Key": "a", "Value": "1"}], "ObjectSizeLessThan": 5}
    transitions = [{"Days": 0, "StorageClass": "COLD"}]
    assert kept == {"ID": "7", "Filter": {"And": conditions}, "Transitions": transitions}
    assert added["Expiration"] == {"ExpiredObjectDeleteMarker": True}


@pytest.mark.slow
def test_lifecycle_command_expires_no_other_object(
    admin: ConsoleClient, cloud: RunningCloud
) -> None:
    admin.post("/console/buckets", name="team")
    admin.post("/console/bucket/team/lifecycle/add", below="logs/", days="365", sure="yes")
    assert "file://<FILE>" in first_command(admin, "bucket/team/lifecycle")
    command = first_command(admin, "bucket/team/lifecycle?preview=1&below=it's/&days=3")
    cloud.run("sh", "-c", command)
    assert admin.get("/console/bucket/team/lifecycle").values("//td[@class='text']/text()") == [
        *("Each object that begins with “logs/”", "objects expire after 365 days"),
        *("Each object that begins with “it's/”", "objects expire after 3 days"),
    ]
