"""The input of a repair by `ringstack check cloud`. Pure."""

from __future__ import annotations

from typing import TypedDict


class Finding(TypedDict, total=False):
    """The row that a rule's query returned (`Difference.about`); each rule has some of the keys."""

    id: str
    status: str
    kind: str
    subject: str
    host: str
    node: str
    server_id: str
    port_id: str
    device_id: str
    volume_id: str
    pin: str
    for_id: str
    consumer_id: str
    provider_id: str
    resource_class: str
