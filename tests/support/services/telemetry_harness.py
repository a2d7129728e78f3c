"""Telemetry harness on top of the orchestration harness's real services.

Measures are kept in memory unless a test configures another store.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from authd.tables import project
from computed.agent.meters import Meters, MetricApiClient
from computed.agent.outbox import Outbox
from core.auth.policy import Policy
from core.sql import rows
from core.sql.schema_upgrade import migrate
from ringstack.services.telemetry.accounting.record import UsageRecorder
from ringstack.services.telemetry.alarms import app as alarms
from ringstack.services.telemetry.alarms import events
from ringstack.services.telemetry.alarms.evaluator import Evaluator
from ringstack.services.telemetry.alarms.rules import RULES as ALARM_RULES
from ringstack.services.telemetry.app import DEFINITION
from ringstack.services.telemetry.collection.object_usage import (
    get_account_usage,
    list_bucket_names,
)
from ringstack.services.telemetry.local_measures import LocalMeasures
from ringstack.services.telemetry.metrics import rules as metric_rules
from ringstack.services.telemetry.metrics.defaults import insert_defaults
from ringstack.services.telemetry.migrations import SCHEMA
from ringstack.services.telemetry.points import MemoryPoints
from ringstack.services.telemetry.prometheus import app as prometheus
from ringstack.services.telemetry.prometheus.rules import RULES as SERIES_RULES
from ringstack.services.telemetry.service import Service
from ringstack.services.telemetry.settings import FILE
from ringstack.services.telemetry.tables import alarm
from tests.model.memory_store import MemoryStore
from tests.support.local_cluster import POLICIES
from tests.support.services.compute_harness import PROJECTS, InProcessLink
from tests.support.services.identity_harness import Reply
from tests.support.services.orchestration_harness import OrchestrationHarness

KEY = Ed25519PrivateKey.from_private_bytes(b"k" * 32)


class MeterLink(InProcessLink):
    """A host's service link to the in-process Metric API."""

    def __init__(self, harness: TelemetryHarness, host: str) -> None:
        super().__init__(harness, host)
        self.app = harness.apps["/metric"]


class TelemetryHarness(OrchestrationHarness):
    """A harness whose `metric` calls the Metric API and `alarming` the Alarming API."""

    schemas = (*OrchestrationHarness.schemas, SCHEMA)

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.points = MemoryPoints()
        self.store = MemoryStore(self.env.wall_us, POLICIES)
        self.meterd = Service(
            self.env,
            self.database,
            Policy(metric_rules.RULES, directory / "policy" / "metric.yaml"),
            "localhost",
            Policy(ALARM_RULES, directory / "policy" / "alarming.yaml"),
            Policy(SERIES_RULES, directory / "policy" / "prometheus.yaml"),
            LocalMeasures(self.points),
            self.service.apps,
            self.roles_of,
            self.is_owner_active,
            policy_dir=directory / "policy",
            account_of=partial(get_account_usage, self.store),
            buckets_of=partial(list_bucket_names, self.store),
        )
        self.write_settings()
        self.run(migrate(self.database, SCHEMA))
        self.run(insert_defaults(self.meterd))
        events.subscribe(self.meterd)
        self.record = UsageRecorder(self.meterd)
        self.record.subscribe()
        policies = {
            alarms.API.prefix: self.meterd.alarm_policy,
            prometheus.API.prefix: self.meterd.series_policy,
        }
        for api in DEFINITION.apis:
            app = api.create_app(
                self.meterd,
                self.app._authenticate,
                "http://cloud.test:5000",
                policies.get(api.prefix),
            )
            self.apps[app.prefix] = app
            self.service.apps.add(app)
        self.notices = events.create_worker(self.meterd)
        self.meters: dict[str, Meters] = {}

    def write_settings(self, written: str = "webhooks: {allow: [127.0.0.1/32]}") -> None:
        """Write the operator's telemetry settings file."""
        (self.directory / "policy").mkdir(exist_ok=True)
        (self.directory / "policy" / FILE).write_text(written)

    def add_projects(self) -> None:
        """Create the test projects in the identity tables, each in its own domain."""

        async def add() -> None:
            async with self.database.write() as db:
                for name, project_id in PROJECTS.items():
                    row = project.ProjectRow(
                        id=project_id,
                        domain_id=f"of {name}",
                        parent_id=f"of {name}",
                        name=name,
                        description="",
                        enabled=True,
                        is_domain=False,
                        options={},
                        extra={},
                    )
                    await rows.insert(db, project.project, row)

        self.run(add())

    def meters_of(self, host: str) -> Meters:
        """Return a host's meter agent, which has already fetched its configuration."""
        if host not in self.meters:
            outbox = Outbox(self.directory / f"{host}.meters", 1)
            api = MetricApiClient(MeterLink(self, host), host)
            read_statistics = self.fakes[host].statistics
            self.meters[host] = Meters(self.env, host, read_statistics, api, outbox, KEY)
            self.run(self.meters[host].send())
        return self.meters[host]

    def measure(self, host: str = "host1", *, after_s: float = 60) -> None:
        """Advance the clock by one interval, then measure a host's guests and send the data."""
        meters = self.meters_of(host)
        self.env.advance(after_s)
        self.run(meters.measure())
        self.run(meters.send())

    def measures(self, path: str, caller: str = "demo") -> list[float]:
        """Return a metric's per-minute values; `path` is below `/v1/resource`."""
        reply = self.metric("GET", f"/v1/resource/{path}/measures?granularity=60", who=caller)
        assert reply.status == 200, reply
        return [value for _, _, value in reply.body]

    def create_alarm(self, definition: dict[str, Any], who: str = "demo") -> dict[str, Any]:
        """Create an alarm and return its API representation."""
        reply = self.alarming("POST", "/v2/alarms", definition, who=who)
        assert reply.status == 201, reply
        created: dict[str, Any] = reply.body
        return created

    def show_alarm(self, created: dict[str, Any]) -> dict[str, Any]:
        """Return an alarm's current API representation."""
        reply = self.alarming("GET", f"/v2/alarms/{created['alarm_id']}", who="admin")
        assert reply.status == 200, reply
        body: dict[str, Any] = reply.body
        return body

    def evaluate_alarms(self) -> None:
        """Advance the clock by a minute, evaluate the due alarms and run their actions."""
        self.env.advance(61)
        for name in self.agents:  # Simulate the reports that hosts sent meanwhile.
            self.report(name)
        while self.run(Evaluator(self.meterd).evaluate_due()):
            pass
        self.run(self.notices.run_until_idle())

    def clear(self) -> None:
        """Delete all stacks and alarms, and refresh the hosts' heartbeats."""
        super().clear()
        self.write_settings()
        for name in self.agents:
            self.report(name)

        async def forget() -> None:
            async with self.database.write() as db:
                for table in (alarm.alarm_job, alarm.alarm, alarm.quota):
                    await db.execute(table.delete())

        self.run(forget())

    def metric(
        self, method: str, path: str, body: Any = None, who: str | None = "demo", **options: Any
    ) -> Reply:
        """Send a request to `/metric`; `path` starts with `/v1`."""
        return self.call(method, path, body, who=who, prefix="/metric", **options)

    def alarming(
        self, method: str, path: str, body: Any = None, who: str | None = "demo", **options: Any
    ) -> Reply:
        """Send a request to `/alarming`; `path` starts with `/v2`."""
        return self.call(method, path, body, who=who, prefix="/alarming", **options)
