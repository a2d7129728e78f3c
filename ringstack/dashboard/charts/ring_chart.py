"""Geometry of the ring chart, for use in templates. Pure.

The ring has one circle per replica. Each circle is divided into slices of the hash range, and the
gap at the top is where that range starts and ends. To keep the page small, a circle is drawn as one
dashed stroke per device. Missing and moving replicas are drawn on top.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

# Size of the drawing, and the outer and inner radii of its band.
SIZE, OUTER, INNER = 520, 246, 140
LABEL_GAP = 4  # Width in slices of the gap that holds the circles' numbers.
SHADES = 4
SPOKES_MAX = 256
MARKS = (("next", "wait"), ("moving", "now"), ("missing", "lost"))


class Stroke(NamedTuple):
    """SVG circle whose dashes mark selected slices of the ring.

    If the dashes mark the slices stored on one device, `device` is that device's number.
    """

    radius: float
    width: float
    kind: str
    dashes: str
    device: int | None = None


class Drawing(NamedTuple):
    """SVG geometry of the ring chart, which has one concentric circle per replica.

    `circumference` is measured in ring slices, and `angle` is the start angle in degrees. `labels`
    holds the y coordinate of each circle's number label.
    """

    circumference: int
    angle: float
    strokes: list[Stroke]
    spokes: str
    labels: list[float]


def ring(placement: Mapping[str, Any], *, small: bool = False) -> Drawing:
    """Lay out the replica placement returned by `/operate/v1/ring`.

    If `small` is set, individual devices are not distinguished.
    """
    rows: Sequence[Sequence[int]] = placement["copies"]
    count = len(rows[0])
    pitch = min(35.0, (OUTER - INNER) / len(rows))
    width = pitch * 0.86
    strokes: list[Stroke] = []
    device_ids = sorted({device_id for row_devices in rows for device_id in row_devices})
    shades = {device: index % SHADES + 1 for index, device in enumerate(device_ids)}
    radii = [OUTER - pitch * (row + 0.5) for row in range(len(rows))]
    for row, (radius, row_devices) in enumerate(zip(radii, rows, strict=True)):
        marked = {
            name: {slice_index for replica, slice_index in placement[name] if replica == row}
            for name in ("missing", "next")
        }
        marked["moving"] = {
            slice_index for replica, slice_index in placement["moving"] if replica == row
        }
        marked["next"] -= marked["moving"]
        special = marked["missing"] | marked["next"] | marked["moving"]
        settled = [
            None if slice_index in special else device_id
            for slice_index, device_id in enumerate(row_devices)
        ]
        if small:
            plain = {
                slice_index
                for slice_index, device_id in enumerate(settled)
                if device_id is not None
            }
            strokes.append(Stroke(radius, width, "s3", dashes(plain, count)))
        for device in () if small else sorted(set(row_devices)):
            device_slices = {
                slice_index for slice_index, device_id in enumerate(settled) if device_id == device
            }
            if device_slices:
                kind = f"s{shades[device]}"
                strokes.append(Stroke(radius, width, kind, dashes(device_slices, count), device))
        for name, kind in MARKS:
            if marked[name]:
                stroke_width = width / 3 if kind == "lost" and not small else width
                strokes.append(Stroke(radius, stroke_width, kind, dashes(marked[name], count)))
    circumference = count + LABEL_GAP
    # Offset so that the browser's arc joints fall between slices.
    angle = (LABEL_GAP / 2 + 0.5) * 360 / circumference - 90
    spokes = "" if small or count > SPOKES_MAX else _spokes(count)
    labels = [SIZE / 2 - radius + 4.5 for radius in radii]
    return Drawing(circumference, angle, strokes, spokes, [] if small else labels)


def dashes(on: Collection[int], count: int) -> str:
    """Return an SVG dash array that draws only the slices in `on`, out of `count` slices.

    The numbers are lengths in slices, alternately drawn and blank, starting with a drawn length.
    The last length includes the gap at the top of the ring.
    """
    runs, state = [0], True
    for flag in [*(slice_index in on for slice_index in range(count)), *[False] * LABEL_GAP]:
        if flag != state:
            runs.append(0)
            state = flag
        runs[-1] += 1
    return " ".join(map(str, runs))


def _spokes(count: int) -> str:
    """Return an SVG path with a radial line between each pair of adjacent slices."""
    lines, middle = [], SIZE / 2
    for slice_index in range(1, count):
        angle = 2 * math.pi * (slice_index + LABEL_GAP / 2) / (count + LABEL_GAP)
        x, y = math.sin(angle), -math.cos(angle)
        inner, outer = INNER - 4, OUTER + 4
        begin = f"{middle + inner * x:.1f} {middle + inner * y:.1f}"
        lines.append(f"M{begin}L{middle + outer * x:.1f} {middle + outer * y:.1f}")
    return "".join(lines)


def circle_names(
    rows: Sequence[Sequence[int]], devices: Mapping[int, Mapping[str, Any]]
) -> list[str]:
    """Return a zone, node or device name to label each circle (replica) of the ring chart.

    `rows` holds the device IDs of each replica. The result is empty unless every replica is stored
    entirely in its own zone, on its own node or on its own device.
    """
    for kind in ("zone", "node", "name"):
        row_labels = [
            {str(devices[device_id][kind]) for device_id in row if device_id in devices}
            for row in rows
        ]
        are_disjoint = len(set().union(*row_labels)) == sum(map(len, row_labels))
        if are_disjoint and all(len(labels) == 1 for labels in row_labels):
            prefix = "zone " if kind == "zone" else ""
            return [prefix + next(iter(labels)) for labels in row_labels]
    return []
