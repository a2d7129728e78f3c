"""Chart of the ring's used capacity, with a forecast. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from ringstack.dashboard.charts import units
from ringstack.dashboard.charts.time_series import Chart, chart_of

HISTORY_S_MIN = 2 * 86_400
FORECAST_SHARE = 0.6  # Longest forecast, relative to the length of the history.
FORECAST_POINTS = 40


def capacity_chart(
    history: Sequence[tuple[int, int, int]], full_in_s: float | None
) -> Chart | None:
    """Chart past and projected usage, or return None with under two days of history.

    Args:
        history: The time in microseconds, the used bytes and the free bytes, oldest first.
        full_in_s: The time until the disks are full, or None if usage does not grow.
    """
    if not history or history[-1][0] - history[0][0] < HISTORY_S_MIN * 1e6:
        return None
    points = [(time_us / 1e6, float(used)) for time_us, used, _ in history]
    start_s, now_s = points[0][0], points[-1][0]
    _, used, free = history[-1]
    end_s, forecast = now_s, []
    if full_in_s:
        future_s = min(full_in_s, FORECAST_SHARE * (now_s - start_s))
        offsets_s = (future_s * index / FORECAST_POINTS for index in range(FORECAST_POINTS + 1))
        forecast = [
            (now_s + offset_s, used + free * offset_s / full_in_s) for offset_s in offsets_s
        ]
        end_s += future_s
    span = start_s, end_s, (now_s - start_s) / (len(points) - 1)
    lines = [("Used", points)]
    chart = chart_of(
        "Capacity", lines, span, units.byte_size, threshold=used + free, forecast=forecast
    )
    assert chart is not None
    assert chart.threshold is not None
    return chart._replace(threshold=chart.threshold._replace(name="Total"))
