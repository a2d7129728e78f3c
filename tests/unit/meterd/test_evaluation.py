"""What an alarm comes to: pure decisions in Aodh's words."""

from __future__ import annotations

from typing import Any

import pytest

from meterd.alarms.evaluation import Decision, Statistics, decide
from tests.support.alarm_definitions import threshold

UNKNOWN = "insufficient data"


def decided(
    values: tuple[float, ...], state: str = UNKNOWN, *, repeat: bool = False, missing: str = ""
) -> Decision | None:
    """Of an alarm above 50 in two periods."""
    alarm = {"type": "x", "rule": threshold(), "state": state, "repeat_actions": repeat}
    return decide(alarm, [Statistics(values, missing)])


def together(rule: dict[str, Any], *several: tuple[float, ...], state: str = UNKNOWN) -> Decision:
    """Of a composite alarm."""
    alarm = {"type": "composite", "rule": rule, "state": state, "repeat_actions": True}
    found = decide(alarm, [Statistics(values) for values in several])
    assert found is not None
    return found


def test_values_beyond_the_threshold_raise_an_alarm() -> None:
    found = decided((60.0, 70.0), "ok")
    assert found is not None
    assert found.state == "alarm"
    told = "Transition to alarm due to 2 samples outside threshold, most recent: 70.0"
    assert found.reason == told
    assert found.data == {
        "type": "threshold",
        "disposition": "outside",
        "count": 2,
        "most_recent": 70.0,
    }


def test_values_on_both_sides_decide_only_when_nothing_was_known() -> None:
    assert decided((60.0, 40.0), "alarm") is None
    found = decided((60.0, 40.0))
    assert found is not None
    told = "Transition to ok due to 1 samples inside threshold, most recent: 40.0"
    assert found.reason == told


def test_a_state_that_stays_is_worth_a_word_only_when_it_is_to_be_repeated() -> None:
    assert decided((60.0, 70.0), "alarm") is None
    found = decided((60.0, 70.0), "alarm", repeat=True)
    assert found is not None
    assert found.reason.startswith("Remaining as alarm due to 2 samples")


def test_too_few_values_say_nothing() -> None:
    found = decided((60.0,), "alarm")
    assert found is not None
    assert (found.state, found.reason) == (UNKNOWN, "2 datapoints are unknown")
    assert found.data["disposition"] == "unknown"
    found = decided((), "alarm", missing="resource a does not exists")
    assert found is not None
    assert found.reason == "resource a does not exists"


PART = threshold(type="gnocchi_resources_threshold")
HIGH, LOW, BOTH = (60.0, 70.0), (10.0, 20.0), (10.0, 60.0)


@pytest.mark.parametrize(
    ("rule", "values", "state"),
    [
        ({"and": [PART, PART]}, (HIGH, HIGH), "alarm"),
        ({"and": [PART, PART]}, (HIGH, LOW), "ok"),
        ({"and": [PART, PART]}, (HIGH, ()), UNKNOWN),
        ({"and": [PART, PART]}, (LOW, ()), "ok"),
        ({"or": [PART, PART]}, (HIGH, ()), "alarm"),
        ({"or": [PART, PART]}, (LOW, ()), UNKNOWN),
        ({"or": [PART, {"and": [PART, PART]}]}, (LOW, HIGH, HIGH), "alarm"),
        ({"and": [PART, PART]}, (HIGH, BOTH), "alarm"),
    ],
)
def test_rules_are_combined(rule: dict[str, Any], values: Any, state: str) -> None:
    assert together(rule, *values).state == state


def test_a_composite_alarm_names_the_rules_that_caused_it() -> None:
    found = together({"or": [PART, {"and": [PART, PART]}]}, HIGH, LOW, HIGH, state="ok")
    assert found.data["composition_form"] == "(rule1 or (rule2 and rule3))"
    assert sorted(found.data["causative_rules"]) == ["rule1", "rule3"]
    assert found.reason == (
        "Composite rule alarm with composition form: (rule1 or (rule2 and rule3)) transition to "
        "alarm, due to rules: rule1, rule3 outside their threshold."
    )


def test_a_rule_that_changes_sides_has_the_state_it_had() -> None:
    """A value that has just gone up is not enough when the state was known."""
    assert together({"and": [PART, PART]}, HIGH, BOTH, state="ok").state == "ok"
