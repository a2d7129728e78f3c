"""Tests for the estimate of a ring change's remaining time."""

from __future__ import annotations

from typing import NamedTuple

import pytest

from store.rebalance.estimate import Estimate


def simulate(
    joint_s: float, rate_bytes_s: float, parts: list[int]
) -> tuple[list[Prediction], float]:
    """Simulate a ring change, and return the predictions and the actual end time.

    Each epoch catches up for `joint_s` per hundred replicas of 1 MB, and then moves them. Joint
    epochs report meaningless sizes, because the new devices do not respond yet.
    """
    estimate, now_s, predictions = Estimate(), 0.0, []
    left = sum(parts) * 1e6
    for number, count in enumerate(parts):
        later_parts = sum(parts[number + 1 :])
        for joint in (True, False):
            length_s = joint_s * count / 100 if joint else count * 1e6 / rate_bytes_s
            until_s = now_s + length_s
            while now_s < until_s:
                estimate.add_sample(
                    now_s,
                    epoch=2 * number + 2 - joint,
                    joint=joint,
                    left_bytes=17 if joint else round(left),
                    parts=0 if joint else count,
                )
                left_s = estimate.remaining_s(later_parts)
                if left_s is not None:
                    predictions.append(Prediction(now_s, now_s + left_s))
                now_s += 0.25
                if not joint:
                    left -= rate_bytes_s * 0.25
    return predictions, now_s


class Prediction(NamedTuple):
    """A predicted end time, and the time of the prediction."""

    at_s: float
    end_s: float


@pytest.mark.parametrize("joint_s", [1.0, 5.0, 20.0])
def test_end_is_predicted_well_after_the_first_tenth(joint_s: float) -> None:
    """This holds even if catching up dominates and the epochs differ in size."""
    parts = [300, 80, 250]
    predictions, end_s = simulate(joint_s, 10e6, parts)
    tenth_s = joint_s * 3 + sum(parts) / 10 / 10
    predicted_end_s = next(
        prediction.end_s for prediction in predictions if prediction.at_s > tenth_s
    )
    assert abs(predicted_end_s - end_s) / end_s < 0.1
    assert abs(predictions[-20].end_s - end_s) / end_s < 0.05


def test_nothing_is_predicted_before_data_moves() -> None:
    """A guess would only mislead."""
    estimate = Estimate()
    assert estimate.remaining_s(3) is None
    for second in range(20):
        estimate.add_sample(float(second), epoch=2, joint=True, left_bytes=1000, parts=5)
    assert estimate.remaining_s(3) is None
    assert estimate.rate_bytes_s == 0


def test_estimate_stays_positive_when_clients_add_data() -> None:
    """Client writes can increase the remaining bytes."""
    estimate = Estimate()
    for second, left in enumerate((1000, 900, 950, 800)):
        estimate.add_sample(float(second), epoch=3, joint=False, left_bytes=left, parts=5)
    left_s = estimate.remaining_s(0)
    assert left_s is not None
    assert left_s > 0
