"""Measures that change an alarm's state, and the failures of its actions."""

from __future__ import annotations

import json
from typing import Any

from tests.support.services.telemetry_harness import TelemetryHarness

HIGH, LOW = (60, 70), (10, 20)


def failed_actions(harness: TelemetryHarness, alarm: dict[str, Any]) -> list[Any]:
    """Return the failed actions recorded in an alarm's history."""
    history = harness.alarming("GET", f"/v2/alarms/{alarm['alarm_id']}/history").body
    return [json.loads(change["detail"]) for change in history if change["type"] == "action failed"]
