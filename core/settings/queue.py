"""The `[queue]` table of `ringstack.toml`. Pure."""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta


class QueueSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The default quotas and the request limits of the queue service, each for one project."""

    queues: Annotated[int, Meta(ge=0, description="Default quota of queues.")] = 1000
    topics: Annotated[int, Meta(ge=0, description="Default quota of topics.")] = 1000
    subscriptions: Annotated[int, Meta(ge=0, description="Default quota of subscriptions.")] = 1000
    messages: Annotated[
        int, Meta(ge=0, description="Default quota of stored messages in all queues.")
    ] = 500_000
    message_bytes: Annotated[
        int, Meta(ge=0, description="Default quota for the total size of stored messages.")
    ] = 4 * 2**30
    requests_per_s: Annotated[
        int, Meta(ge=1, description="Requests per second, above which a project is throttled.")
    ] = 5000
    concurrent_requests: Annotated[
        int,
        Meta(ge=1, description="Requests that a project may have in progress, without long polls."),
    ] = 256
    waiting_receivers: Annotated[
        int, Meta(ge=1, description="Long polls that a project may have in progress.")
    ] = 512
