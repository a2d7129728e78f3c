"""The alarm action that is the ARN of an SNS topic in the alarm's project.

The message has the fields of a CloudWatch notification that describe the state change.
"""

from __future__ import annotations

import json
import re

from core.json_types import JsonObject
from core.rpc.queue_events import BucketEvents

ARN = re.compile(r"arn:aws:sns:[\w-]{1,64}:[0-9]{12}:[A-Za-z0-9_-]{1,256}")
SERVICE = "cloudwatch.amazonaws.com"


def events_of(arn: str, project_id: str, payload: JsonObject, time: str) -> BucketEvents:
    """Return the publication of an alarm's notification `payload` to the topic `arn`."""
    old, new = (payload[name].upper().replace(" ", "_") for name in ("previous", "current"))
    name = payload["alarm_name"]
    source = f"arn:aws:cloudwatch:{arn.split(':')[3]}:{project_id}:alarm:{name}"
    message = {
        "AlarmName": name,
        "AlarmArn": source,
        "NewStateValue": new,
        "NewStateReason": payload["reason"],
        "OldStateValue": old,
        "StateChangeTime": f"{time}+0000",
    }
    subject = f"{new}: {json.dumps(name)}"[:100]
    bodies = [json.dumps(message)]
    return BucketEvents(project_id, arn, project_id, source, bodies, sender=(SERVICE, subject))
