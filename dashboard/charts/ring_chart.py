"""Drawings as numbers that templates fill in: the ring, and space over time. Pure.

The ring has a circle for each copy, each with every slice once. It opens at the top, where hashes start and end. A circle is drawn once for each device that has a part of it, in dashes, which keeps
the page small; what is missing or moves lies over it.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

SIZE, OUTER, INNER = 520, 246, 140  # of the drawing, and its band
OPEN = 4  # slices' worth of opening, in which the circles are numbered
SHADES = 4
SPOKES_MAX = 256
CHART_S_MIN = 2 * 86_400
MARKS = (("next", "wait"), ("moving", "now"), ("missing", "lost"))


class Stroke(NamedTuple):
    """A circle in dashes; `device` is whose part it is, if anybody's."""

    radius: float
    width: float
    kind: str
    dashes: str
    device: int | None = None


class Drawing(NamedTuple):
    """`turn` is the length of a circle in slices, `angle` where it begins; `labels` are heights of the circles' numbers."""

    turn: int
    angle: float
    strokes: list[Stroke]
    spokes: str
    labels: list[float]


def ring(places: Mapping[str, Any], *, small: bool = False) -> Drawing:
    """The places of copies, as `/operate/v1/ring` tells them. `small`: without the devices."""
    rows: Sequence[Sequence[int]] = places["copies"]
    count = len(rows[0])
    pitch = min(35.0, (OUTER - INNER) / len(rows))
    width = pitch * 0.86
    strokes: list[Stroke] = []
    known = sorted({home for homes in rows for home in homes})
    shades = {device: place % SHADES + 1 for place, device in enumerate(known)}
    radii = [OUTER - pitch * (row + 0.5) for row in range(len(rows))]
    for row, (radius, homes) in enumerate(zip(radii, rows, strict=True)):
        marked = {
            name: {place for at, place in places[name] if at == row} for name in ("missing", "next")
        }
        marked["moving"] = {place for at, place in places["moving"] if at == row}
        marked["next"] -= marked["moving"]
        special = marked["missing"] | marked["next"] | marked["moving"]
        settled = [None if place in special else home for place, home in enumerate(homes)]
        if small:
            plain = {place for place, home in enumerate(settled) if home is not None}
            strokes.append(Stroke(radius, width, "s3", dashes(plain, count)))
        for device in () if small else sorted(set(homes)):
            own = {place for place, home in enumerate(settled) if home == device}
            if own:
                kind = f"s{shades[device]}"
                strokes.append(Stroke(radius, width, kind, dashes(own, count), device))
        for name, kind in MARKS:
            if marked[name]:
                thick = width / 3 if kind == "lost" and not small else width
                strokes.append(Stroke(radius, thick, kind, dashes(marked[name], count)))
    turn = count + OPEN
    angle = (OPEN / 2 + 0.5) * 360 / turn - 90  # a browser's joints fall between slices
    spokes = "" if small or count > SPOKES_MAX else _spokes(count)
    labels = [SIZE / 2 - radius + 4.5 for radius in radii]
    return Drawing(turn, angle, strokes, spokes, [] if small else labels)


def dashes(on: Collection[int], count: int) -> str:
    """Slices as a dash pattern that begins with "on" and ends with the opening; one number a run."""
    runs, state = [0], True
    for flag in [*(place in on for place in range(count)), *[False] * OPEN]:
        if flag != state:
            runs.append(0)
            state = flag
        runs[-1] += 1
    return " ".join(map(str, runs))


def _spokes(count: int) -> str:
    """A line between any two slices: one place on the circle, all its copies."""
    lines, middle = [], SIZE / 2
    for place in range(1, count):
        angle = 2 * math.pi * (place + OPEN / 2) / (count + OPEN)
        x, y = math.sin(angle), -math.cos(angle)
        inner, outer = INNER - 4, OUTER + 4
        begin = f"{middle + inner * x:.1f} {middle + inner * y:.1f}"
        lines.append(f"M{begin}L{middle + outer * x:.1f} {middle + outer * y:.1f}")
    return "".join(lines)


def circle_names(
    rows: Sequence[Sequence[int]], devices: Mapping[int, Mapping[str, Any]]
) -> list[str]:
    """What each circle is: a zone, a node or a device, where no other has a part of it; else nothing."""
    for kind in ("zone", "node", "name"):
        found = [{str(devices[one][kind]) for one in row if one in devices} for row in rows]
        apart = len(set().union(*found)) == sum(map(len, found))
        if apart and all(len(one) == 1 for one in found):
            prefix = "zone " if kind == "zone" else ""
            return [prefix + next(iter(one)) for one in found]
    return []


class Chart(NamedTuple):
    """Space over time in a frame of 600 by 100, whose top is all there is. `now` is where the guess begins; times in seconds."""

    line: str
    guess: str
    now: float
    past_s: float
    future_s: float


def space(history: Sequence[tuple[int, int, int]], full_in_s: float | None) -> Chart | None:
    """What was taken, and what will be at this pace; None while there are less than two days to show."""
    if not history or history[-1][0] - history[0][0] < CHART_S_MIN * 1e6:
        return None
    begin_us, now_us = history[0][0], history[-1][0]
    past_s = (now_us - begin_us) / 1e6
    future_s = min(full_in_s, past_s * 0.6) if full_in_s is not None else 0.0
    used, total = history[-1][1], history[-1][1] + history[-1][2]

    def point(after_s: float, taken: float) -> str:
        return (
            f"{600 * after_s / (past_s + future_s):.1f} {100 - 100 * min(taken, total) / total:.1f}"
        )

    line = "L".join(point((us - begin_us) / 1e6, taken) for us, taken, _ in history)
    guess = ""
    if full_in_s:
        then = used + (total - used) * future_s / full_in_s
        guess = f"M{point(past_s, used)}L{point(past_s + future_s, then)}"
    return Chart(line, guess, 600 * past_s / (past_s + future_s), past_s, future_s)
