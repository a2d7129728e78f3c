"""Definition of the telemetry service: its four APIs and its background loops."""

from __future__ import annotations

from functools import partial

from authd.assignment.owners import is_owner_active, roles_of
from core.installation import api_url
from core.rpc.queue_client import QueueClient
from core.service.context import ServiceContext
from core.service.definition import ServiceDefinition
from ringstack.services.telemetry.accounting.record import UsageRecorder
from ringstack.services.telemetry.alarms import app as alarms
from ringstack.services.telemetry.alarms import events
from ringstack.services.telemetry.alarms.evaluator import Evaluator
from ringstack.services.telemetry.collection import object_usage
from ringstack.services.telemetry.collection.pollsters import Pollsters
from ringstack.services.telemetry.collection.queue_depths import read_queue_depths
from ringstack.services.telemetry.collection.requests import RequestCounter
from ringstack.services.telemetry.contract import Measures
from ringstack.services.telemetry.daemon_measures import DaemonMeasures
from ringstack.services.telemetry.mailer import Mailer
from ringstack.services.telemetry.metrics import app as metrics
from ringstack.services.telemetry.metrics.defaults import insert_defaults
from ringstack.services.telemetry.migrations import SCHEMA
from ringstack.services.telemetry.prometheus import app as prometheus
from ringstack.services.telemetry.samples import api as samples
from ringstack.services.telemetry.service import Service
from store.contract import Store


def _open_measures(context: ServiceContext) -> Measures:
    socket = context.installation.meter_socket
    measures = DaemonMeasures(context.env, socket, context.secrets.cluster_key)
    context.cleanup.callback(measures.close)
    return measures


async def open_service(context: ServiceContext) -> Service:
    """Create the telemetry service, and subscribe it to resource changes and API requests."""
    store, queues = context.find(Store), context.find(QueueClient)
    service = context.create(
        Service,
        metrics.API.policy,
        context.policy(alarms.API.policy),
        context.policy(prometheus.API.policy),
        context.find(Measures) or _open_measures(context),
        context.apps,
        roles_of,
        is_owner_active,
        policy_dir=context.installation.policy,
        account_of=None if store is None else partial(object_usage.get_account_usage, store),
        buckets_of=None if store is None else partial(object_usage.list_bucket_names, store),
        queue_depths_of=(
            None if store is None or queues is None else partial(read_queue_depths, store, queues)
        ),
        outside_effects=context.outside_effects,
        mailer=Mailer(context.config.smtp),
        console_url=f"{api_url(context.config)}/console",
        queues=context.find(QueueClient),
    )
    await insert_defaults(service)
    recorder, counter = UsageRecorder(service), RequestCounter(service)
    recorder.subscribe()
    events.subscribe(service)
    context.provide(RequestCounter, counter)
    context.request_observers.append(counter.count)
    context.loops += [recorder.run_forever, counter.run_forever]
    context.cleanup.push_async_callback(counter.flush_on_shutdown)
    return service


DEFINITION = ServiceDefinition(
    open_service,
    [metrics.API, alarms.API, prometheus.API, samples.API],
    SCHEMA,
    events.create_worker,
    [
        lambda service: Pollsters(service).run_forever(),
        lambda service: Evaluator(service).run_forever(),
    ],
)
