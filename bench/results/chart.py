"""Bar charts as SVG, with one small panel per benchmark case. Pure.

Every panel has a separate linear scale that starts at zero. The picture has an opaque background,
so that it is also readable on a dark page.
"""

from __future__ import annotations

from collections.abc import Sequence
from html import escape
from typing import NamedTuple

from bench.figure import number_text

COLUMNS = 3
MARGIN, PANEL_WIDTH, PANEL_GAP = 20, 290, 24
LABEL_WIDTH, BAR_WIDTH_MAX = 84, 156
ROW_HEIGHT, BAR_HEIGHT, PANEL_HEADER_HEIGHT = 18, 12, 38
TITLE_HEIGHT = 40
TEXT_COLOR, MUTED_COLOR, ERROR_COLOR = "#1c2430", "#5b6675", "#b3261e"
HIGHLIGHT_COLOR, BAR_COLOR = "#2f7de1", "#b4bdc9"


class Bar(NamedTuple):
    """One bar. `extent` is the lowest and highest measurement, which a line over the bar shows."""

    label: str
    value: float
    extent: tuple[float, float] | None = None
    highlighted: bool = False
    has_errors: bool = False


class Panel(NamedTuple):
    """A group of bars on one scale. `remark` appears to the right of the title.

    The remark is red if `is_loss` is set.
    """

    title: str
    subtitle: str
    bars: list[Bar]
    remark: str = ""
    is_loss: bool = False


def render(title: str, panels: Sequence[Panel], notes: Sequence[str] = ()) -> str:
    """Return an SVG document with the panels in a grid, and one line per note below them."""
    bar_count = max((len(panel.bars) for panel in panels), default=0)
    panel_height = PANEL_HEADER_HEIGHT + bar_count * ROW_HEIGHT + PANEL_GAP
    notes_y = MARGIN + TITLE_HEIGHT + -(-len(panels) // COLUMNS) * panel_height
    width = 2 * MARGIN + COLUMNS * PANEL_WIDTH + (COLUMNS - 1) * PANEL_GAP
    height = notes_y + len(notes) * ROW_HEIGHT
    elements = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}"',
        '  role="img" font-family="Helvetica, Arial, sans-serif" font-size="12">',
        f"<title>{escape(title)}</title>",
        f'<rect width="{width}" height="{height}" rx="6" fill="#fff"/>',
        _text(MARGIN, MARGIN + 14, title, 'font-size="16" font-weight="bold"'),
    ]
    for number, panel in enumerate(panels):
        row, column = divmod(number, COLUMNS)
        x = MARGIN + column * (PANEL_WIDTH + PANEL_GAP)
        y = MARGIN + TITLE_HEIGHT + row * panel_height
        elements += [f'<g transform="translate({x} {y})">', *_panel(panel), "</g>"]
    for number, note in enumerate(notes):
        elements.append(_text(MARGIN, notes_y + number * ROW_HEIGHT, note, color=MUTED_COLOR))
    return "\n".join([*elements, "</svg>\n"])


def _panel(panel: Panel) -> list[str]:
    remark_color = ERROR_COLOR if panel.is_loss else TEXT_COLOR
    heading = 'font-size="13" font-weight="bold"'
    elements = [
        _text(0, 12, panel.title, heading),
        _text(PANEL_WIDTH - 8, 12, panel.remark, f'{heading} text-anchor="end"', remark_color),
        _text(0, 28, panel.subtitle, color=MUTED_COLOR),
    ]
    highest = max(bar.extent[1] if bar.extent else bar.value for bar in panel.bars)
    scale = BAR_WIDTH_MAX / highest if highest else 0.0
    for number, bar in enumerate(panel.bars):
        y = PANEL_HEADER_HEIGHT + number * ROW_HEIGHT
        end_x = LABEL_WIDTH + bar.value * scale
        fill = HIGHLIGHT_COLOR if bar.highlighted else BAR_COLOR
        size = f'width="{bar.value * scale:.1f}" height="{BAR_HEIGHT}"'
        elements.append(_text(0, y + 10, bar.label))
        elements.append(f'<rect x="{LABEL_WIDTH}" y="{y}" {size} fill="{fill}"/>')
        if bar.extent:
            start_x, end_x = (LABEL_WIDTH + value * scale for value in bar.extent)
            elements.append(
                f'<path d="M{start_x:.1f} {y + BAR_HEIGHT / 2}H{end_x:.1f}" stroke="{TEXT_COLOR}"/>'
            )
        caption = number_text(bar.value) + (" (errors)" if bar.has_errors else "")
        color = ERROR_COLOR if bar.has_errors else TEXT_COLOR
        elements.append(_text(end_x + 5, y + 10, caption, color=color))
    return elements


def _text(x: float, y: float, content: str, attributes: str = "", color: str = TEXT_COLOR) -> str:
    return f'<text x="{x:.1f}" y="{y}" fill="{color}" {attributes}>{escape(content)}</text>'
