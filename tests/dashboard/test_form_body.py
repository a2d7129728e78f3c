"""Tests of form parsing."""

from __future__ import annotations

import pytest
from urllib3 import encode_multipart_formdata

from core.errors import Refused
from ringstack.dashboard.form_body import FIELDS_MAX, Upload, parse_form


def test_uploaded_text_is_the_value_of_its_field() -> None:
    body, content_type = encode_multipart_formdata(
        [
            ("KeyName", "ü\r\n"),
            ("file", ("ä.yaml", "\ufeffa: ö\n".encode())),
            ("file", ("empty.sh", b"")),
            ("unused", ("", b"")),
        ]
    )
    fields, uploads = parse_form(content_type, body)
    assert fields == {"KeyName": ["ü\r\n"], "file": ["a: ö\n", ""], "unused": [""]}
    assert uploads == {"file": [Upload("ä.yaml", "a: ö\n"), Upload("empty.sh", "")]}


def test_binary_truncated_and_oversized_forms_are_rejected() -> None:
    body, content_type = encode_multipart_formdata([("file", ("a.gz", b"\x1f\x8b"))])
    with pytest.raises(Refused, match=r"a\.gz is not UTF-8 text"):
        parse_form(content_type, body)
    with pytest.raises(Refused, match="incomplete"):
        parse_form(content_type, body[:-10])
    with pytest.raises(Refused, match="malformed"):
        parse_form("multipart/form-data", body)
    body, content_type = encode_multipart_formdata([("a", "b")] * (FIELDS_MAX + 1))
    with pytest.raises(Refused, match="too many fields"):
        parse_form(content_type, body)
