"""Construction of the telemetry service, its APIs and its background loops."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial

from apid.basic_auth import basic_authenticator
from apid.remote import Remote
from apid.services.orchestration import roles_of
from authd.authentication import authenticator
from authd.service import Service as Authority
from core.api.app import App
from core.api.in_process_client import InProcessClient
from core.auth.policy import Policy
from core.installation import Config, Installation, api_url
from meterd.accounting.record import UsageRecorder
from meterd.alarms import app as alarms
from meterd.alarms import events
from meterd.alarms.evaluator import Evaluator
from meterd.alarms.rules import RULES as ALARM_RULES
from meterd.collection.pollsters import Pollsters
from meterd.metrics import app as metrics
from meterd.metrics.rules import RULES as METRIC_RULES
from meterd.prometheus import app as prometheus
from meterd.prometheus.rules import RULES as SERIES_RULES
from meterd.samples import api as samples
from meterd.service import Service

METRIC_TYPE, ALARM_TYPE, SERIES_TYPE = "metric", "alarming", "metric-storage"
SAMPLE_TYPE = "metering"


@dataclass(frozen=True)
class TelemetryParts:
    """The telemetry APIs, service and background loops, which run until cancelled."""

    apps: Sequence[App]
    service: Service
    loops: Sequence[Callable[[], Awaitable[None]]]


async def open_telemetry(
    identity_service: Authority,
    remote: Remote,
    installation: Installation,
    config: Config,
    apps: InProcessClient,
) -> TelemetryParts:
    """Migrate the tables and build the telemetry service.

    The caller must run the returned `loops`.
    """
    service = Service(
        identity_service.env,
        identity_service.database,
        Policy(METRIC_RULES, installation.policy / "metric.yaml"),
        Policy(ALARM_RULES, installation.policy / "alarming.yaml"),
        Policy(SERIES_RULES, installation.policy / "prometheus.yaml"),
        remote.measures,
        apps,
        roles_of,
        node=config.node,
        policy_dir=installation.policy,
        account_of=remote.account_of,
    )
    await metrics.prepare(service)
    recorder = UsageRecorder(service)
    recorder.subscribe()
    events.subscribe(service)
    by_token = partial(authenticator, identity_service)
    basic_auth = basic_authenticator(identity_service, by_token(SERIES_TYPE, prometheus.PREFIX))
    address = api_url(config)
    return TelemetryParts(
        (
            metrics.create_app(service, by_token(METRIC_TYPE, metrics.PREFIX), address),
            alarms.create_app(service, by_token(ALARM_TYPE, alarms.PREFIX), address),
            prometheus.create_app(service, basic_auth, address),
            samples.create_app(service, by_token(SAMPLE_TYPE, samples.PREFIX), address),
        ),
        service,
        (
            Pollsters(service).run_forever,
            recorder.run_forever,
            Evaluator(service).run_forever,
            events.create_worker(service).run_forever,
        ),
    )
