"""Incremental parser for the form of a PostObject request. Pure.

Fields precede the file and are stored, within limits. The file's bytes are returned as they arrive.
Data after the file is ignored, as S3 documents. The parser buffers only one field, one part's
headers, or the last bytes that may start a boundary.
"""

from __future__ import annotations

from core.errors import Refused
from core.http.multipart_form import End, Event, FormEvents, Part, form_boundary
from proxy.s3.protocol.errors import S3Error

FIELD_BYTES_MAX = 20 * 1024  # S3's limit for all fields together.
HEADER_BYTES_MAX = 8 * 1024
BOUNDARY_BYTES_MAX = 70
FIELD_COUNT_MAX = 500
SEMICOLONS_MAX = 32  # Limits the parameters of a header.


class FormParser:
    """Parser for one body.

    `fields` has lower-case names, and `in_file` is True once the file has started.
    """

    def __init__(self, boundary: bytes) -> None:
        self.fields: dict[str, str] = {}
        self.filename = ""
        self.file_type = ""
        self.in_file = False
        self._events = FormEvents(boundary, HEADER_BYTES_MAX)
        self._complete = False
        self._name = ""
        self._value = bytearray()
        self._field_bytes = 0

    def feed(self, data: bytes) -> list[bytes]:
        """Parse a piece of the body and return its file data. Raise S3Error if invalid."""
        pieces: list[bytes] = []
        try:
            for event in () if self._complete else self._events.feed(data):
                if not self.in_file:
                    self._before_file(event)
                elif isinstance(event, bytes):
                    pieces.append(event)
                else:
                    self._complete = True
                    break
        except Refused as error:
            if isinstance(error, S3Error):
                raise
            raise S3Error("MalformedPOSTRequest") from None
        return [b"".join(pieces)] if pieces else []

    def finish(self) -> None:
        """End the body.

        Raise IncompleteBody if the file is truncated, or MalformedPOSTRequest if it never started.
        """
        if not self._complete:
            raise S3Error("IncompleteBody" if self.in_file else "MalformedPOSTRequest")

    def _before_file(self, event: Event) -> None:
        if isinstance(event, Part):
            self._begin_part(event)
        elif event is End.FORM:
            raise S3Error("InvalidArgument", "POST requires exactly one file upload per request.")
        else:
            self._value += b"" if event is End.PART else event
            field_bytes = self._field_bytes + len(self._value)
            if field_bytes > FIELD_BYTES_MAX or len(self.fields) > FIELD_COUNT_MAX:
                raise S3Error("MaxPostPreDataLengthExceededError")
            if event is End.PART:
                self._end_field()

    def _begin_part(self, part: Part) -> None:
        if not part.name or part.headers["content-disposition"].count(";") > SEMICOLONS_MAX:
            raise S3Error("MalformedPOSTRequest")
        self._name = part.name
        if part.name == "file":
            self.in_file = True
            self.filename = (part.filename or "").replace("\\", "/").rpartition("/")[2]
            self.file_type = part.headers.get("content-type", "")

    def _end_field(self) -> None:
        if self._name in self.fields:
            raise S3Error("InvalidArgument", f"POST contains the field {self._name} twice.")
        try:
            self.fields[self._name] = self._value.decode()
        except UnicodeDecodeError:
            raise S3Error("MalformedPOSTRequest") from None
        self._field_bytes += len(self._value) + len(self._name)
        self._value.clear()


def boundary_of(content_type: str) -> bytes:
    """Return the boundary from a Content-Type, or raise MalformedPOSTRequest."""
    if content_type.count(";") <= SEMICOLONS_MAX:
        boundary = form_boundary(content_type, BOUNDARY_BYTES_MAX)
        if boundary is not None:
            return boundary
    raise S3Error("MalformedPOSTRequest")
