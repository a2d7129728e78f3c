"""The `NotificationConfiguration` of `AWS::S3::Bucket`, and its conversion to S3's XML."""

from __future__ import annotations

from collections.abc import Mapping
from html import escape
from typing import Any

from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REQUIRED_STRING,
    Property,
    not_implemented,
)

NAME = "NotificationConfiguration"
DESTINATIONS = ("Queue", "Topic")
RULES = Property("list", required=True, parts={"Name": REQUIRED_STRING, "Value": REQUIRED_STRING})
FILTER = Property("map", parts={"S3Key": Property("map", required=True, parts={"Rules": RULES})})
SCHEMA = Property(
    "map",
    change=IN_PLACE,
    parts={
        **{
            f"{kind}Configurations": Property(
                "list", parts={"Event": REQUIRED_STRING, kind: REQUIRED_STRING, "Filter": FILTER}
            )
            for kind in DESTINATIONS
        },
        **not_implemented("EventBridgeConfiguration", "LambdaConfigurations"),
    },
)


def to_xml(configuration: Mapping[str, Any]) -> str:
    """Return the body of PutBucketNotificationConfiguration for a validated property."""
    entries = []
    for kind in DESTINATIONS:
        for entry in configuration.get(f"{kind}Configurations") or ():
            content = _texts(entry, kind, "Event")
            if entry.get("Filter"):
                rules = "".join(
                    f"<FilterRule>{_texts(rule, 'Name', 'Value')}</FilterRule>"
                    for rule in entry["Filter"]["S3Key"]["Rules"]
                )
                content += f"<Filter><S3Key>{rules}</S3Key></Filter>"
            entries.append(f"<{kind}Configuration>{content}</{kind}Configuration>")
    return f"<{NAME}>{''.join(entries)}</{NAME}>"


def _texts(values: Mapping[str, str], *names: str) -> str:
    return "".join(f"<{name}>{escape(values[name])}</{name}>" for name in names)
