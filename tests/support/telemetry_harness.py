"""Telemetry over the real services of a stack site; points are kept in memory, or where a test says."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from apid.storage import account_in
from authd.tables import project
from computed.agent.meters import LinkedMeterApi, Meters
from computed.agent.outbox import Outbox
from core.auth.policy import Policy
from core.sql import rows
from meterd.accounting.record import Record
from meterd.alarms import app as alarms
from meterd.alarms import events
from meterd.alarms.evaluator import Evaluator
from meterd.alarms.rules import RULES as ALARM_RULES
from meterd.collection.settings import FILE
from meterd.local_measures import LocalMeasures
from meterd.metrics import app as metrics
from meterd.metrics import rules as metric_rules
from meterd.points import MemoryPoints
from meterd.prometheus import app as prometheus
from meterd.prometheus.rules import RULES as SERIES_RULES
from meterd.samples import api as samples
from meterd.service import Service
from meterd.tables import alarm
from tests.model.memory_store import MemoryStore
from tests.support.compute_harness import PROJECTS, NearLink
from tests.support.identity_harness import Reply
from tests.support.local_cluster import POLICIES
from tests.support.orchestration_harness import OrchestrationHarness

KEY = Ed25519PrivateKey.from_private_bytes(b"k" * 32)


class MeterLink(NearLink):
    """A link of a host to the Metric API in this process."""

    def __init__(self, site: MeterSite, host: str) -> None:
        super().__init__(site, host)
        self.app = site.apps["/metric"]


class MeterSite(OrchestrationHarness):
    """`metric(method, path, body)` asks the Metric API, `alarming(…)` that of alarms."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.points = MemoryPoints()
        self.objects = MemoryStore(self.env.wall_us, POLICIES)
        self.meterd = Service(
            self.env,
            self.database,
            Policy(metric_rules.RULES, directory / "policy" / "metric.yaml"),
            Policy(ALARM_RULES, directory / "policy" / "alarming.yaml"),
            Policy(SERIES_RULES, directory / "policy" / "prometheus.yaml"),
            LocalMeasures(self.points),
            self.service.apps,
            self.roles_of,
            choices=directory / "policy",
            account_of=partial(account_in, self.objects),
        )
        self.choose()
        self.run(metrics.prepare(self.meterd))
        events.subscribe(self.meterd)
        self.record = Record(self.meterd)
        self.record.subscribe()
        for make in (metrics.make_app, alarms.make_app, prometheus.make_app, samples.make_app):
            app = make(self.meterd, self.app._authenticate, "http://cloud.test:5000")
            self.apps[app.prefix] = app
            self.service.apps.add(app)
        self.notices = events.worker_of(self.meterd)
        self.meters: dict[str, Meters] = {}

    def choose(self, written: str = "webhooks: {allow: [127.0.0.1/32]}") -> None:
        """Write the operator's file."""
        (self.directory / "policy").mkdir(exist_ok=True)
        (self.directory / "policy" / FILE).write_text(written)

    def add_projects(self) -> None:
        """Have Identity know the projects, each in a domain of its own."""

        async def add() -> None:
            async with self.database.write() as db:
                for name, project_id in PROJECTS.items():
                    row = {"id": project_id, "name": name, "description": "", "enabled": True}
                    row |= {"is_domain": False, "options": {}, "extra": {}}
                    within = dict.fromkeys(("domain_id", "parent_id"), f"of {name}")
                    await rows.insert(db, project.project, row | within)

        self.run(add())

    def meters_of(self, host: str) -> Meters:
        """What measures the guests of a host; it has heard what it is to measure."""
        if host not in self.meters:
            outbox = Outbox(self.directory / f"{host}.meters", 1)
            api = LinkedMeterApi(MeterLink(self, host), host)
            look = self.fakes[host].statistics
            self.meters[host] = Meters(self.env, host, look, api, outbox, KEY)
            self.run(self.meters[host].send())
        return self.meters[host]

    def measure(self, host: str = "host1", *, after_s: float = 60) -> None:
        """An interval later: a host measures its guests and tells."""
        meters = self.meters_of(host)
        self.env.advance(after_s)
        self.run(meters.look())
        self.run(meters.send())

    def measures(self, path: str, who: str = "demo") -> list[float]:
        """Values of a metric minute by minute; `path` is below `/v1/resource`."""
        reply = self.metric("GET", f"/v1/resource/{path}/measures?granularity=60", who=who)
        assert reply.status == 200, reply
        return [value for _, _, value in reply.body]

    def make_alarm(self, given: dict[str, Any], who: str = "demo") -> dict[str, Any]:
        """A new alarm, as it is shown."""
        reply = self.alarming("POST", "/v2/alarms", given, who=who)
        assert reply.status == 201, reply
        made: dict[str, Any] = reply.body
        return made

    def seen_alarm(self, made: dict[str, Any]) -> dict[str, Any]:
        """The same alarm as it is shown now."""
        reply = self.alarming("GET", f"/v2/alarms/{made['alarm_id']}", who="admin")
        assert reply.status == 200, reply
        shown: dict[str, Any] = reply.body
        return shown

    def look_at_alarms(self) -> None:
        """A minute later: evaluate all that are due, and have their actions done."""
        self.env.advance(61)
        for name in self.agents:  # they have gone on reporting meanwhile
            self.report(name)
        while self.run(Evaluator(self.meterd).look()):
            pass
        self.run(self.notices.run_until_idle())

    def clear(self) -> None:
        """Delete all stacks and alarms; hosts are heard of again, whatever time a test has let pass."""
        super().clear()
        self.choose()
        for name in self.agents:
            self.report(name)

        async def forget() -> None:
            async with self.database.write() as db:
                for table in (alarm.work, alarm.alarm, alarm.quota):
                    await db.execute(table.delete())

        self.run(forget())

    def metric(
        self, method: str, path: str, body: Any = None, who: str | None = "demo", **options: Any
    ) -> Reply:
        """One request to `/metric`; `path` begins with `/v1`."""
        return self.call(method, path, body, who=who, prefix="/metric", **options)

    def alarming(
        self, method: str, path: str, body: Any = None, who: str | None = "demo", **options: Any
    ) -> Reply:
        """One request to `/alarming`; `path` begins with `/v2`."""
        return self.call(method, path, body, who=who, prefix="/alarming", **options)
