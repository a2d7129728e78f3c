"""Delivery of bucket events to the queue service, while the writing request waits.

If the queue service is unavailable or the destination's project is over quota, the request fails
with 503, so that the client repeats the write. If the destination no longer exists or denies the
bucket, the event is dropped as in Amazon S3, because no retry could deliver it.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Sequence

from core.env import Env
from core.errors import Forbidden, NotFound, Refused, Unavailable
from core.observability.request_scope import (
    ACTOR,
    ANONYMOUS_ACTOR,
    current_context,
    current_request_id,
    current_source,
)
from core.rpc.queue_events import BucketEvents, InternalClient, send_events
from proxy.access.principal import project_of
from proxy.notification import message, rules
from proxy.notification.message import Event, Origin
from proxy.notification.rules import Rule
from store.contract import Store
from store.record import OBJECTS, ObjectName

log = logging.getLogger("ringstack.notification")

EVENT_NAME = "event_name"  # A key of `Request.context`. See `name_uploads`.
WARNING_INTERVAL_US = 10_000_000


def name_uploads(event_name: str) -> None:
    """Report the current request's uploads as `event_name`, instead of `ObjectCreated:Put`."""
    current_context()[EVENT_NAME] = event_name


class Notifier:
    """The sender of the events of all buckets.

    Attributes:
        client: The client of the queue service, or None if the service is disabled.
        is_active: Returns True if every node of the cloud sends events.
        dropped: The number of events that a missing or denying destination has not received.
    """

    def __init__(
        self,
        env: Env,
        store: Store,
        client: InternalClient | None,
        region: str,
        is_active: Callable[[], bool] = lambda: True,
    ) -> None:
        self._env = env
        self._store = store
        self.client = client
        self._region = region
        self._warned_us = 0
        self.is_active = is_active
        self.dropped = 0

    async def rules_for(self, where: ObjectName) -> Sequence[Rule]:
        """Return the rules of an object's bucket, from the store's cache of container settings."""
        if where.space != OBJECTS:
            return ()
        try:
            attributes = await self._store.container_attributes(where.account, where.container)
        except NotFound:
            return ()
        return rules.rules_of(attributes)

    async def notify(self, where: ObjectName, *events: Event) -> None:
        """Store the events that the bucket's rules select in their destinations.

        Call this after the write, so that a rule also applies to uploads that began before it.

        Raises:
            Unavailable: An event may not have been stored. The write must not be acknowledged.
        """
        bucket_rules = await self.rules_for(where)
        if not bucket_rules:
            return
        origin = self._origin()
        bodies: dict[Rule, list[str]] = {}
        for event in events:
            if rule := rules.select(bucket_rules, event.name, where.name):
                body = message.render_event(event, where, rule.id, origin)
                bodies.setdefault(rule, []).append(body)
        for rule, rule_bodies in bodies.items():
            try:
                await self._send(where.account, where.container, rule, rule_bodies)
            except (NotFound, Forbidden) as error:
                self._count_dropped(where, rule, len(rule_bodies), error)
            except (Refused, Unavailable) as error:
                raise Unavailable(
                    "EventNotStored",
                    f"The change was applied, but its event could not be sent to {rule.arn}. "
                    f"{error.message} Repeat the request.",
                ) from None

    async def check_ready(self, where: ObjectName) -> None:
        """Raise Unavailable if the event of a copy or a deletion could not be stored now."""
        bucket_rules = await self.rules_for(where)
        for event_name in (rules.COPY, rules.DELETE):
            if rule := rules.select(bucket_rules, event_name, where.name):
                with contextlib.suppress(NotFound, Forbidden):  # Such an event is only dropped.
                    await self._send(where.account, where.container, rule, [])

    async def send_test_event(self, account: str, bucket: str, rule: Rule) -> None:
        """Send `s3:TestEvent` to a rule's destination, raising as `send_events` does."""
        await self._send(account, bucket, rule, [message.render_test_event(bucket, self._origin())])

    async def _send(self, account: str, bucket: str, rule: Rule, bodies: list[str]) -> None:
        if self.client is None:
            raise Unavailable("Disabled", "The queue service is disabled on this node.")
        source_arn = message.bucket_arn(bucket)
        events = BucketEvents(
            rule.project_id, rule.arn, project_of(account), source_arn, bodies, rule.needs_grant
        )
        await send_events(self.client, events)

    def _origin(self) -> Origin:
        user_id = current_context().get(ACTOR, ANONYMOUS_ACTOR).user_id
        return Origin(
            self._env.wall_us(), self._region, current_request_id(), user_id, current_source()
        )

    def _count_dropped(self, where: ObjectName, rule: Rule, count: int, error: Refused) -> None:
        self.dropped += count
        if abs(self._env.wall_us() - self._warned_us) >= WARNING_INTERVAL_US:
            self._warned_us = self._env.wall_us()
            bucket = f"{where.account}/{where.container}"
            log.warning("dropping events of %r for %s: %s", bucket, rule.arn, error.message)
