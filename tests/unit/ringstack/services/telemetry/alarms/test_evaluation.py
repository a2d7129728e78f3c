"""Tests of alarm state decisions and their Aodh-compatible reasons."""

from __future__ import annotations

from typing import Any

import pytest

from ringstack.services.telemetry.alarms.evaluation import Decision, Statistics, decide
from tests.support.services.alarm_definitions import threshold

UNKNOWN = "insufficient data"


def decide_threshold(
    values: tuple[float, ...], state: str = UNKNOWN, *, repeat: bool = False, missing: str = ""
) -> Decision | None:
    """Return the decision for an alarm with a threshold of 50 over two periods."""
    alarm = {"type": "x", "rule": threshold(), "state": state, "repeat_actions": repeat}
    return decide(alarm, [Statistics(values, missing)])


def decide_composite(
    rule: dict[str, Any], *value_lists: tuple[float, ...], state: str = UNKNOWN
) -> Decision:
    """Return the decision for a composite alarm."""
    alarm = {"type": "composite", "rule": rule, "state": state, "repeat_actions": True}
    decision = decide(alarm, [Statistics(values) for values in value_lists])
    assert decision is not None
    return decision


def test_values_beyond_the_threshold_raise_an_alarm() -> None:
    decision = decide_threshold((60.0, 70.0), "ok")
    assert decision is not None
    assert decision.state == "alarm"
    expected = "Transition to alarm due to 2 samples outside threshold, most recent: 70.0"
    assert decision.reason == expected
    assert decision.data == {
        "type": "threshold",
        "disposition": "outside",
        "count": 2,
        "most_recent": 70.0,
    }


def test_mixed_values_decide_only_from_the_unknown_state() -> None:
    assert decide_threshold((60.0, 40.0), "alarm") is None
    decision = decide_threshold((60.0, 40.0))
    assert decision is not None
    expected = "Transition to ok due to 1 samples inside threshold, most recent: 40.0"
    assert decision.reason == expected


def test_unchanged_state_is_reported_only_with_repeat_actions() -> None:
    assert decide_threshold((60.0, 70.0), "alarm") is None
    decision = decide_threshold((60.0, 70.0), "alarm", repeat=True)
    assert decision is not None
    assert decision.reason.startswith("Remaining as alarm due to 2 samples")


def test_too_few_values_give_insufficient_data() -> None:
    decision = decide_threshold((60.0,), "alarm")
    assert decision is not None
    assert (decision.state, decision.reason) == (UNKNOWN, "2 datapoints are unknown")
    assert decision.data["disposition"] == "unknown"
    decision = decide_threshold((), "alarm", missing="resource a does not exists")
    assert decision is not None
    assert decision.reason == "resource a does not exists"


SUB_RULE = threshold(type="gnocchi_resources_threshold")
HIGH, LOW, MIXED = (60.0, 70.0), (10.0, 20.0), (10.0, 60.0)


@pytest.mark.parametrize(
    ("rule", "values", "state"),
    [
        ({"and": [SUB_RULE, SUB_RULE]}, (HIGH, HIGH), "alarm"),
        ({"and": [SUB_RULE, SUB_RULE]}, (HIGH, LOW), "ok"),
        ({"and": [SUB_RULE, SUB_RULE]}, (HIGH, ()), UNKNOWN),
        ({"and": [SUB_RULE, SUB_RULE]}, (LOW, ()), "ok"),
        ({"or": [SUB_RULE, SUB_RULE]}, (HIGH, ()), "alarm"),
        ({"or": [SUB_RULE, SUB_RULE]}, (LOW, ()), UNKNOWN),
        ({"or": [SUB_RULE, {"and": [SUB_RULE, SUB_RULE]}]}, (LOW, HIGH, HIGH), "alarm"),
        ({"and": [SUB_RULE, SUB_RULE]}, (HIGH, MIXED), "alarm"),
    ],
)
def test_rules_are_combined(rule: dict[str, Any], values: Any, state: str) -> None:
    assert decide_composite(rule, *values).state == state


def test_a_composite_alarm_names_the_rules_that_caused_it() -> None:
    decision = decide_composite(
        {"or": [SUB_RULE, {"and": [SUB_RULE, SUB_RULE]}]}, HIGH, LOW, HIGH, state="ok"
    )
    assert decision.data["composition_form"] == "(rule1 or (rule2 and rule3))"
    assert sorted(decision.data["causative_rules"]) == ["rule1", "rule3"]
    assert decision.reason == (
        "Composite rule alarm with composition form: (rule1 or (rule2 and rule3)) transition to "
        "alarm, due to rules: rule1, rule3 outside their threshold."
    )


def test_rule_with_mixed_values_keeps_the_previous_state() -> None:
    """A value that has only just crossed the threshold does not change a known state."""
    assert decide_composite({"and": [SUB_RULE, SUB_RULE]}, HIGH, MIXED, state="ok").state == "ok"
