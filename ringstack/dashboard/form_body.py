"""Parsing of submitted forms, which are URL-encoded or multipart/form-data. Pure.

A form with a file input needs `enctype="multipart/form-data"`. An uploaded file must be UTF-8 text,
and becomes the value of its field.
"""

from __future__ import annotations

from typing import NamedTuple
from urllib.parse import parse_qs

from core.errors import Refused
from core.http.multipart_form import End, FormEvents, Part, form_boundary, parameters

FIELDS_MAX = 300  # Each field may cost one or two API calls; a page has 100 rows.
BOUNDARY_BYTES_MAX = 70  # RFC 2046, section 5.1.1.
PART_HEAD_BYTES_MAX = 4096


class Upload(NamedTuple):
    """An uploaded text file. Browsers send `filename` without its directory."""

    filename: str
    text: str


class FormBody(NamedTuple):
    """A parsed form, by field name. `fields` includes empty values and the text of uploads."""

    fields: dict[str, list[str]]
    uploads: dict[str, list[Upload]]


def parse_form(content_type: str, body: bytes) -> FormBody:
    """Parse a form body.

    Raises:
        Refused: The form is malformed, has over `FIELDS_MAX` fields, or has a binary file.
    """
    if content_type.lower().startswith("multipart/"):
        return _parse_multipart(content_type, body)
    try:
        text = body.decode("utf-8", "replace")
        return FormBody(parse_qs(text, keep_blank_values=True, max_num_fields=FIELDS_MAX), {})
    except ValueError:
        raise _too_many_fields() from None


def _too_many_fields() -> Refused:
    return Refused("TooMany", "The form has too many fields.")


def _parse_multipart(content_type: str, body: bytes) -> FormBody:
    form = FormBody({}, {})
    for part, content in _split_parts(content_type, body):
        # `Part.name` is in lower case, but the console's field names are case-sensitive.
        name = parameters(part.headers.get("content-disposition", ""))[1].get("name", "")
        if part.filename:
            text = _decode_file(part.filename, content)
            form.uploads.setdefault(name, []).append(Upload(part.filename, text))
        else:  # A plain field, or a file input without a file.
            text = content.decode("utf-8", "replace")
        form.fields.setdefault(name, []).append(text)
    return form


def _split_parts(content_type: str, body: bytes) -> list[tuple[Part, bytearray]]:
    parts: list[tuple[Part, bytearray]] = []
    if boundary := form_boundary(content_type, BOUNDARY_BYTES_MAX):
        for event in FormEvents(boundary, PART_HEAD_BYTES_MAX).feed(body):
            if event is End.FORM:
                return parts
            if isinstance(event, Part):
                if len(parts) == FIELDS_MAX:
                    raise _too_many_fields()
                parts.append((event, bytearray()))
            elif isinstance(event, bytes):
                parts[-1][1].extend(event)
    raise Refused("BadForm", "The form is incomplete or malformed. Submit it again.")


def _decode_file(filename: str, content: bytearray) -> str:
    try:
        return content.decode("utf-8-sig")
    except UnicodeDecodeError:
        message = f"The file {filename} is not UTF-8 text. Go back and select a text file."
        raise Refused("NotText", message) from None
