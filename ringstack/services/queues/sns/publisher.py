"""Publishing to a topic, with filtering and signing outside the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from weakref import WeakValueDictionary

from core.aws.authenticator import Authenticator
from core.errors import NotFound, Unavailable
from ringstack.services.queues.aws.accounts import AccountDirectory, Arn
from ringstack.services.queues.engine import identifiers
from ringstack.services.queues.engine.records import Topic
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.service import QueueService
from ringstack.services.queues.sns.drafts import Draft
from ringstack.services.queues.sns.fan_out import FanOut, Published, Unprepared
from ringstack.services.queues.sns.notification import NOTIFICATION, Notification
from ringstack.services.queues.sns.signing import Signer
from ringstack.services.queues.storage.project import Project

ATTEMPTS_MAX = 8  # While new kinds of subscribers keep appearing.


class Publisher:
    """The entry point for all messages to topics, from clients and from other services."""

    def __init__(self, service: QueueService, authenticator: Authenticator, region: str) -> None:
        self._env = service.env
        self._site = service.site
        self._accounts = AccountDirectory(authenticator)
        self._region = region
        self._signer = Signer(service.env)
        # A project occupies one thread at a time.
        self._preparing: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def publish(
        self,
        project: Project,
        topic_name: str,
        message: str,
        subject: str = "",
        authorize: Callable[[Topic], None] = lambda _: None,
    ) -> str:
        """Publish a service's message to a standard topic, and return the message ID.

        `authorize` runs in the transaction, and raises to reject the message.

        Raises:
            NotFound: The topic does not exist.
            Refused: The topic is a FIFO topic, the message is too large, or a quota is exceeded.
            Unavailable: The message may or may not have been published.
        """

        def get_topic(transaction: Transaction) -> Topic:
            if (topic := transaction.state.topics.get(topic_name)) is None:
                raise NotFound("NotFound", "Topic does not exist")
            authorize(topic)
            return topic

        arn = Arn("sns", self._region, await self._accounts.number_of(project.id), topic_name)
        published = await self.publish_drafts(project, arn, [Draft(message, subject)], get_topic)
        return published[0].message_id

    async def publish_drafts(
        self,
        project: Project,
        arn: Arn,
        drafts: Sequence[Draft],
        get_topic: Callable[[Transaction], Topic],
        *,
        route: tuple[str, ...] = (),
        trace_header: str = "",
    ) -> list[Published]:
        """Publish all messages or none. `get_topic` returns the topic after authorizing."""
        now_ms = self._env.wall_us() // 1000
        templates = [
            Notification(
                NOTIFICATION,
                identifiers.public_id(self._env.random_bytes(16), 0),
                str(arn),
                "",
                now_ms,
                trace_header=trace_header,
                route=route,
            )
            for _ in drafts
        ]
        fan_out = FanOut(project.id, drafts, templates, self._site)
        for _ in range(ATTEMPTS_MAX):
            try:
                return await project.run(lambda t: fan_out.apply(t, get_topic(t)))
            except Unprepared as unprepared:
                await self._prepare(project, fan_out, unprepared)
        raise Unavailable("Contention", "The topic's subscriptions keep changing. Retry later.")

    async def _prepare(self, project: Project, fan_out: FanOut, needs: Unprepared) -> None:
        key = needs.key
        if key is None and any(audience.signature_version for audience in needs.audiences):
            key = await self._signer.key_of(project)
        async with self._preparing.setdefault(project.id, asyncio.Lock()):
            await self._env.offload(lambda: fan_out.prepare(needs.audiences, key))
