"""Tests of the alarm pages on an in-process control plane."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest
from lxml import html

from core.telemetry.alarm_query import UUID
from core.telemetry.alarm_text import sentence
from ringstack.dashboard.pages.telemetry.alarm_metrics import METRICS, Target, choice_of, rule_for
from ringstack.services.telemetry.alarms.evaluator import Evaluator
from ringstack.services.telemetry.collection.pollsters import Pollsters
from ringstack.services.telemetry.collection.resource_registry import (
    MeteredResource,
    ResourceRegistry,
    ResourceSample,
)
from ringstack.services.telemetry.service import Service
from tests.dashboard.api_setup import create_server, store_measures
from tests.dashboard.console_client import LoadedPage
from tests.support.services.alarm_definitions import METRIC, threshold
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser

BY_ID, BY_QUERY = "gnocchi_resources_threshold", "gnocchi_aggregation_by_resources_threshold"
SIGNAL = "http://169.254.169.254/signal/abc/rsw1.secret"


class Project:
    """The demo project with a server, its boot volume, and a bucket with one object."""

    def __init__(self, harness: ConsoleHarness) -> None:
        self.harness, self.user = harness, ConsoleUser(harness, "demo", "demo")
        self.server = create_server(harness, self.user)
        self.id = self.api("GET", "/identity/v3/auth/projects")["projects"][0]["id"]
        self.volume = self.api("GET", f"/volume/v3/{self.id}/volumes")["volumes"][0]["id"]
        self.user.post("/console/buckets", name="photos")
        path, headers = f"/v1/AUTH_{self.id}/photos/a", {"x-auth-token": self.user.token}
        harness.run(harness.store.call("PUT", path, bytes(2000), headers=headers))
        self.service = harness.context.require(Service)

    def api(self, method: str, path: str, body: Any = None) -> Any:
        reply = self.harness.call_api(self.user, method, path, body)
        assert reply.status < 300, reply
        return reply.body

    def submit(self, page: LoadedPage, **changes: Any) -> LoadedPage:
        """Submit the page's first form as a browser would, with some fields changed."""
        form = html.fromstring(page.text).xpath("//main//form")[0]
        fields: dict[str, Any] = {}
        for name, value in form.form_values():
            fields.setdefault(name, []).append(value.removeprefix("\n").replace("\n", "\r\n"))
        return self.user.post(form.action, **fields | changes)

    def evaluated(self, page: LoadedPage) -> LoadedPage:
        """Evaluate the alarms, and reload an alarm's page."""
        assert page.status == 200, page.main
        self.harness.run(Evaluator(self.service).evaluate_due())
        return self.user.until(page.path, "The value was")


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Project]:
    harness = ConsoleHarness(tmp_path_factory.mktemp("alarms"), objects=True)
    yield Project(harness)
    harness.close()


def test_server_alarm_from_creation_to_deletion(project: Project) -> None:
    user = project.user
    store_measures(project.harness, project.server, "cpu_util", 90, 51.31962818418758)
    form = user.get("/console/alarms/new")
    assert "no mail server" in form.main
    for changes, reason in (
        ({"threshold": "much"}, "must be a number"),
        ({"minutes": "1.5"}, "multiple of 1 minute"),
        ({"url": "http://10.0.0.1/"}, "webhooks.allow"),
        ({"url": "log://"}, "must start with https://"),
        ({"email": "a@example.org"}, "[smtp]"),
        ({"on_ok": "yes"}, "Enter an e-mail address"),
    ):
        rejected = project.submit(form, name="busy", **changes)
        assert (rejected.status, rejected.values("//*[@name='name']/@value")) == (400, ["busy"])
        assert reason in rejected.values("//*[@role='alert']/text()")[0]
    page = project.evaluated(project.submit(form, name="busy", threshold="50", minutes="2"))
    assert "Fires when the average CPU of web is above 50 % for 2 minutes." in page.main
    assert "Alarm The value was 51.3 %." in page.main
    assert "Threshold 50 %" in page.main
    assert len(project.harness.calls) <= 6
    stale = user.get(f"{page.path}/edit")
    project.harness.env.advance(1)
    assert "State Disabled" in user.post(f"{page.path}/disable").main
    assert "was changed after you opened" in project.submit(stale, threshold="1").main
    assert "State Alarm" in user.post(f"{page.path}/enable").main
    edited = project.submit(user.get(f"{page.path}/edit"), metric="memory.usage")
    assert "State Insufficient data" in edited.main
    assert "memory use of web is above 50 MiB" in edited.main
    assert "Alarm The value was 51.3 %." in edited.main
    alarm_id = page.path.rpartition("/")[2]
    assert "busy" in user.post("/console/alarms/delete", alarm=alarm_id).main
    assert "busy" not in user.post("/console/alarms/delete", alarm=alarm_id, sure="yes").main


@pytest.mark.parametrize(
    ("kind", "limit", "value"), [("volume", "0.5", "1 GB"), ("bucket", "0.000001", "2 KB")]
)
def test_size_alarm_fires(project: Project, kind: str, limit: str, value: str) -> None:
    key = project.volume if kind == "volume" else "photos"
    project.harness.run(Pollsters(project.service).poll())
    metrics_page = project.user.get(f"/console/{kind}/{key}/measurements")
    [link] = metrics_page.values("//a[.='Create alarm']/@href")
    page = project.submit(project.user.get(link), name=kind, threshold=limit)
    assert f"Alarm The value was {value}." in project.evaluated(page).main


def test_every_throughput_metric_fires(project: Project) -> None:
    """Counters of disks and interfaces are cumulative, and those of buckets are not."""
    disk, now_us = f"{project.server}-vdb", project.service.now_us()
    attributes: Any = {"name": "vdb", "instance_id": project.server}
    for kind, meter, name in (
        ("server", "network.incoming.bytes", "port"),
        ("volume", "disk.device.write.bytes", disk),
        ("bucket", "storage.containers.objects.outgoing.bytes", f"{project.id}_photos"),
    ):
        metric, is_bucket = METRICS[kind][meter], kind == "bucket"
        owner = project.id, None, 0, {} if is_bucket else attributes
        resource = MeteredResource(metric.resource_type, name, *owner)
        for minute in range(4):
            value = 3.0 * metric.scale * (1 if is_bucket else minute)
            sample = ResourceSample(
                resource, now_us - (3 - minute) * 60_000_000 - 1, {meter: value}
            )
            project.harness.run(ResourceRegistry(project.service).write([sample]))
        alarm_type, rule = rule_for(
            kind, meter, Target("", name if is_bucket else project.server, disk)
        )
        rule = threshold(**rule, threshold=2 * metric.scale)
        assert choice_of(alarm_type, rule) is not None
        body = {"name": meter, "type": alarm_type, f"{alarm_type}_rule": rule}
        alarm_id = project.api("POST", "/alarming/v2/alarms", body)["alarm_id"]
        page = project.evaluated(project.user.get(f"/console/alarm/{alarm_id}"))
        assert "Alarm The value was 3 MB/s." in page.main
        assert "Threshold 2 MB/s" in page.main


def foreign_rules(server: str) -> dict[str, dict[str, Any]]:
    cpu = threshold(metric="cpu", aggregation_method="rate:mean", threshold=48e9)
    by_id = cpu | {"resource_type": "instance", "resource_id": server}
    group = json.dumps({"=": {"server_group": METRIC}})
    promql = {"query": f'up{{instance="{server}"}}\n+ 1', "threshold": 0.1 + 0.2}
    condition = {"field": "traits.instance_id", "value": server}
    return {
        BY_ID: by_id,
        BY_QUERY: cpu | {"resource_type": "instance", "query": group, "granularity": 45},
        "gnocchi_aggregation_by_metrics_threshold": threshold(metrics=[METRIC]),
        "prometheus": promql,
        "composite": {"or": [by_id | {"type": BY_ID}, promql | {"type": "prometheus"}]},
        "event": {"event_type": "compute.instance.*.error", "query": [condition]},
        "loadbalancer_member_health": dict.fromkeys(
            ("pool_id", "stack_id", "autoscaling_group_id"), METRIC
        ),
    }


def test_edit_preserves_everything_else_in_every_type(project: Project) -> None:
    hooks = ["https://example.org/a", SIGNAL, "https://example.org/b"]
    common = {
        "name": "foreign",
        "description": "\ntwo\nlines",
        "alarm_actions": hooks,
        "ok_actions": hooks[:1],
        "insufficient_data_actions": hooks[::-1],
        "time_constraints": [{"name": "night", "start": "0 23 * * *", "duration": 3600}],
        "repeat_actions": True,
        "enabled": False,
        "state": "ok",
    }
    for alarm_type, rule in foreign_rules(project.server).items():
        body = common | {"type": alarm_type, f"{alarm_type}_rule": rule}
        before = project.api("POST", "/alarming/v2/alarms", body)
        form = project.user.get(f"/console/alarm/{before['alarm_id']}/edit")
        page = project.submit(form, name="renamed")
        after = project.api("GET", f"/alarming/v2/alarms/{before['alarm_id']}")
        assert after == before | {"name": "renamed", "timestamp": after["timestamp"]}
        assert not UUID.search(" ".join(page.values("//*[@class='head']//text() | //td//text()")))
        assert "rsw1" not in page.text + form.text
    project.submit(project.user.get(f"{page.path}/edit"), url=hooks[2], on_ok="yes")
    after = project.api("GET", f"/alarming/v2/alarms/{before['alarm_id']}")
    assert after["alarm_actions"] == hooks[1:] == after["insufficient_data_actions"][::-1]
    assert after["ok_actions"] == [hooks[0], hooks[2]]
    listing = project.user.get("/console/alarms").main
    assert not UUID.search(listing)
    assert "the average CPU time of web is above 80 % of one vCPU for 2 minutes" in listing
    assert "Fires on the event compute.instance.*.error if the server is web" in listing


def test_group_alarm_names_its_stack() -> None:
    rule = foreign_rules("")[BY_QUERY] | {"granularity": 300, "threshold": 240e9}
    assert sentence(BY_QUERY, rule, {METRIC: "shop"}) == (
        "Fires when the average CPU time of the servers of stack shop is above 80 % of one vCPU "
        "for 10 minutes"
    )
