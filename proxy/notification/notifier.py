"""Delivery of bucket events to the queue service (docs/internals/change-record.md)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import groupby

import msgspec

from core.aws.principal import project_of
from core.env import Env
from core.errors import Unavailable
from core.rpc.queue_events import BucketEvents, InternalClient, send_events
from proxy.notification import message
from proxy.notification.message import Event
from proxy.notification.rules import Rule
from proxy.notification.selection import current_origin
from store.changes.backlog import Address, Change

_decode_event = msgspec.msgpack.Decoder(Event).decode


class Notifier:
    """The sender of the events of all buckets.

    Attributes:
        client: The client of the queue service, or None if the service is disabled.
        is_active: Returns True if every node of the cloud sends all event types.
    """

    def __init__(
        self,
        env: Env,
        client: InternalClient | None,
        region: str,
        is_active: Callable[[], bool] = lambda: True,
    ) -> None:
        self._env = env
        self.client = client
        self._region = region
        self.is_active = is_active

    async def deliver(self, address: Address, changes: Sequence[Change]) -> None:
        """Store recorded events in their queue or topic, raising as `send_events` does."""
        events = [(_decode_event(change.payload), change) for change in changes]
        for grant, group in groupby(events, lambda pair: (pair[0].project_id, pair[0].needs_grant)):
            bodies = [
                message.render_event(event, change, address, self._region)
                for event, change in group
            ]
            await self._send(address.account, address.container, address.destination, grant, bodies)

    async def send_test_event(self, account: str, bucket: str, rule: Rule) -> None:
        """Send `s3:TestEvent` to a rule's destination, raising as `send_events` does."""
        body = message.render_test_event(bucket, current_origin(), self._env.wall_us())
        await self._send(account, bucket, rule.arn, (rule.project_id, rule.needs_grant), [body])

    async def _send(
        self, account: str, bucket: str, arn: str, grant: tuple[str, bool], bodies: list[str]
    ) -> None:
        if self.client is None:
            raise Unavailable("Disabled", "The queue service is disabled on this node.")
        (project_id, needs_grant), source_arn = grant, message.bucket_arn(bucket)
        events = BucketEvents(project_id, arn, project_of(account), source_arn, bodies, needs_grant)
        await send_events(self.client, events)
