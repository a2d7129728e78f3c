"""What an alarm comes to when its statistics are known: its state, the reason in Aodh's words, and data for whoever is told. Pure."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from core.sql.rows import Row
from meterd.alarms.definition import ALARM, COMPOSITE, OK, UNKNOWN, basic_rules

COMPARISONS: Mapping[str, Callable[[Any, Any], bool]] = {
    name: getattr(operator, name) for name in ("lt", "le", "eq", "ne", "ge", "gt")
}
OUTCOMES = {
    ALARM: "outside their threshold.",
    OK: "inside their threshold.",
    UNKNOWN: "state evaluated to unknown.",
}


class Statistics(NamedTuple):
    """Values of the last periods, the oldest first; `missing` says why there are none."""

    values: Sequence[float]
    missing: str = ""


class ThresholdResult(NamedTuple):
    """What one threshold rule comes to. Where values are on both sides `state` is None, and `trend` is the side of the last one."""

    state: str | None
    trend: str | None
    values: Sequence[float]
    outside: int
    missing: str = ""


class Decision(NamedTuple):
    """A state, which may be the one before, why, and the same as data."""

    state: str
    reason: str
    data: Row


def compare_to_threshold(rule: Row, found: Statistics) -> ThresholdResult:
    """Compare values with a rule's threshold."""
    periods = rule.get("evaluation_periods")
    missing = found.missing
    if not missing and len(found.values) < (periods or 1):
        missing = f"{periods} datapoints are unknown" if periods else "datapoints are unknown"
    if missing:
        return ThresholdResult(UNKNOWN, None, found.values, 0, missing)
    compare, limit = COMPARISONS[rule["comparison_operator"]], rule["threshold"]
    compared = [compare(value, limit) for value in found.values]
    last = ALARM if compared[-1] else OK
    outside = sum(compared)
    if outside in {0, len(compared)}:
        return ThresholdResult(last, None, found.values, outside)
    return ThresholdResult(None, last, found.values, outside)


def decide(alarm: Row, found: Sequence[Statistics]) -> Decision | None:
    """The state of an alarm with the statistics of each of its threshold rules; None when there is nothing to say.

    Without `repeat_actions` a state that stays is not worth a word, unless nothing is known.
    """
    if alarm["type"] == COMPOSITE:
        decision = _composite(alarm, found)
    else:
        decision = _threshold(alarm, compare_to_threshold(alarm["rule"], found[0]))
    stays = decision.state == alarm["state"]
    return None if stays and decision.state != UNKNOWN and not alarm["repeat_actions"] else decision


def _threshold(alarm: Row, judgement: ThresholdResult) -> Decision:
    state, values = judgement.state, judgement.values
    last = values[-1] if values else None
    if state == UNKNOWN:
        count = alarm["rule"].get("evaluation_periods", len(values))
        return Decision(UNKNOWN, judgement.missing, _data("unknown", count, last))
    if state is None:
        state = judgement.trend if alarm["state"] == UNKNOWN else alarm["state"]
    assert state is not None
    side = "inside" if state == OK else "outside"
    count = len(values) - judgement.outside if state == OK else judgement.outside
    begin = "Transition to" if alarm["state"] != state else "Remaining as"
    reason = f"{begin} {state} due to {count} samples {side} threshold, most recent: {last}"
    return Decision(state, reason, _data(side, count, last))


def _data(disposition: str, count: int, last: float | None) -> Row:
    return {
        "type": "threshold",
        "disposition": disposition,
        "count": count,
        "most_recent": last,
    }


def _composite(alarm: Row, found: Sequence[Statistics]) -> Decision:
    """All rules together. One that changes sides has the state that it had, as far as that can be told."""
    rules = list(basic_rules(alarm["rule"]))
    several = [compare_to_threshold(rule, one) for rule, one in zip(rules, found, strict=True)]
    sure = [one.state for one in several]
    state = _combined(alarm["rule"], iter(sure))
    if state == UNKNOWN:
        opposite = {ALARM: OK, OK: ALARM}
        sure = [
            one.state or (one.trend if alarm["state"] == UNKNOWN else opposite[str(one.trend)])
            for one in several
        ]
        state = _combined(alarm["rule"], iter(sure))
    names = (f"rule{number + 1}" for number in range(len(rules)))
    form = _form(alarm["rule"], names)
    causes = {f"rule{at + 1}": rules[at] for at, one in enumerate(sure) if one == state}
    begin = "transition to" if alarm["state"] != state else "remaining as"
    reason = (
        f"Composite rule alarm with composition form: {form} {begin} {state}, due to rules: "
        f"{', '.join(sorted(causes))} {OUTCOMES[state]}"
    )
    data = {"type": COMPOSITE, "composition_form": form, "causative_rules": causes}
    return Decision(state, reason, data)


def _combined(rule: Row, states: Iterator[str | None]) -> str:
    """The state of a rule of rules; `states` are those of the threshold rules in their order."""
    if "type" in rule:
        return next(states) or UNKNOWN
    word, parts = next(iter(rule.items()))
    held = [_combined(one, states) for one in parts]
    one_is_enough, all_are_needed = (OK, ALARM) if word == "and" else (ALARM, OK)
    if one_is_enough in held:
        return one_is_enough
    return all_are_needed if set(held) == {all_are_needed} else UNKNOWN


def _form(rule: Row, names: Iterator[str]) -> str:
    if "type" in rule:
        return next(names)
    word, parts = next(iter(rule.items()))
    return f"({f' {word} '.join([_form(one, names) for one in parts])})"
