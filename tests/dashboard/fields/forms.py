"""The forms of a console page, parsed as a browser without scripts would submit them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple
from urllib.parse import urljoin, urlsplit

from lxml import html

from ringstack.dashboard.routes import PAGES

Values = dict[str, list[str]]
CONTROLS = "self::input or self::select or self::textarea or self::button"


class Field(NamedTuple):
    """The editable controls of one name.

    `kind` is "text", "file", "choice" (select or radio), "checkbox", or "row" for the checkboxes
    that select table rows. `options` are the values of all kinds but text and file.
    """

    kind: str
    options: list[str]


class Form(NamedTuple):
    """A form with one submit button. `values` are the initial ones, including hidden fields."""

    method: str
    url: str
    fields: dict[str, Field]
    values: Values
    is_multipart: bool

    @property
    def route(self) -> str:
        """The method and pattern, with the action filled in: "POST /volume/{volume}/grow"."""
        path = urlsplit(self.url).path.removeprefix("/console")
        pattern = pattern_of(self.method, path).replace("{action}", path.rpartition("/")[2])
        return f"{self.method} {pattern}"

    @property
    def signature(self) -> tuple[Any, ...]:
        """A value that is equal for the same form of different resources."""
        fields = sorted((name, field.kind) for name, field in self.fields.items())
        return self.route, *fields, *sorted({*self.values} - {*self.fields}), *self._variant

    @property
    def _variant(self) -> list[str]:
        return [] if "kind" in self.fields else self.values.get("kind", [])


def pattern_of(method: str, path: str) -> str:
    """Return the pattern in `PAGES` that matches a path, or the path if there is none."""
    parts = path.split("/")
    for route_method, pattern in PAGES:
        segments = pattern.split("/")
        if (route_method, len(segments)) == (method, len(parts)) and all(
            segment.startswith("{") or segment == part
            for segment, part in zip(segments, parts, strict=True)
        ):
            return pattern
    return path


def parse_forms(url: str, text: str) -> Iterator[Form]:
    """Yield each form of a page once for each of its submit buttons."""
    page = html.fromstring(text)
    for form in page.xpath("//form"):
        controls = form.xpath(
            f"(.//*[not(@form)] | //*[@form=$id])[{CONTROLS}][not(@disabled)]",
            id=form.get("id", ""),
        )
        fields: dict[str, Field] = {}
        values: Values = {}
        for control in controls:
            if control.tag != "button" and control.name and _is_submitted(control, form):
                _add_control(control, fields, values)
        buttons = [tag for tag in controls if tag.tag == "button" and tag.get("type") != "button"]
        for button in buttons or [{}]:
            pressed = {button.get("name"): [button.get("value")]} if button.get("name") else {}
            action = urljoin(url, button.get("formaction") or form.get("action", ""))
            yield Form(form.method, action, fields, values | pressed, bool(form.get("enctype")))


def _is_submitted(control: Any, form: Any) -> bool:
    """Return False for the tabs of a command box, and for a file that a script uploads."""
    is_script_upload = control.get("type") == "file" and not form.get("enctype")
    return not is_script_upload and not control.xpath("ancestor::*[@class='cmd']")


def _add_control(control: Any, fields: dict[str, Field], values: Values) -> None:
    name, kind = control.name, control.get("type", control.tag)
    initial = values.setdefault(name, [])
    if kind == "select":
        options = control.xpath(
            ".//option[not(@disabled)][not(@value='' and ancestor::select/@required)]"
        )
        choices = [option.get("value", option.text) for option in options]
        selected = [tag.get("value", tag.text) for tag in options if "selected" in tag.attrib]
        fields[name] = Field("choice", choices)
        initial += (selected or choices)[:1]
    elif kind in {"radio", "checkbox"}:
        is_row = bool(control.xpath("ancestor::tbody"))
        kind = "choice" if kind == "radio" else "row" if is_row else kind
        fields.setdefault(name, Field(kind, [])).options.append(control.get("value", "on"))
        initial += [control.get("value", "on")] * control.checked
    else:
        text = (control.text or "").removeprefix("\n").replace("\n", "\r\n")
        initial.append(control.get("value", text))
        if kind != "hidden" and "readonly" not in control.attrib:
            fields[name] = Field("file" if kind == "file" else "text", [])
