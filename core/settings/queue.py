"""The `[queue]` table of `ringstack.toml`. Pure."""

from __future__ import annotations

import ipaddress
from typing import Annotated

import msgspec
from msgspec import Meta

Network = ipaddress.IPv4Network | ipaddress.IPv6Network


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
    delivery_allow: Annotated[
        tuple[str, ...],
        Meta(
            description="The non-public networks, such as `10.1.0.0/16`, in which SNS and Zaqar "
            "may deliver to HTTP subscribers, on any port."
        ),
    ] = ()
    delivery_ports: Annotated[
        tuple[Annotated[int, Meta(ge=1, le=65535)], ...],
        Meta(description="The ports of public HTTP subscribers, in addition to 80 and 443."),
    ] = ()

    def __post_init__(self) -> None:
        try:
            self.delivery_networks()
        except ValueError as error:
            raise ValueError(f"delivery_allow is invalid: {error}") from None

    def delivery_networks(self) -> tuple[Network, ...]:
        """Return `delivery_allow` as IP networks."""
        return tuple(ipaddress.ip_network(text) for text in self.delivery_allow)
