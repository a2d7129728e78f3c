"""Validation of the tags of queues and topics."""

from __future__ import annotations

import re
from collections.abc import Mapping

from core.api.query_protocol import QueryFault
from ringstack.services.queues.aws.protocol import invalid_value

TAGS_MAX = 50
_KEY = re.compile(r"[\w .:/=+@-]{1,128}")
_VALUE = re.compile(r"[\w .:/=+@-]{0,256}")
_CHARACTERS = "letters, digits, spaces and the characters _ . : / = + - @"


def merge_tags(current: Mapping[str, str], added: Mapping[str, object]) -> dict[str, str]:
    """Return `current` updated with `added`.

    Raises:
        QueryFault: A tag is invalid (InvalidParameterValue), or there are too many
            (TagLimitExceeded).
    """
    merged = dict(current)
    for key, value in added.items():
        if not _KEY.fullmatch(key):
            raise invalid_value(f"Tag keys must consist of 1 to 128 {_CHARACTERS}")
        if key.lower().startswith("aws:"):
            raise invalid_value("Tag keys beginning with 'aws:' are reserved for system use.")
        if not isinstance(value, str) or not _VALUE.fullmatch(value):
            raise invalid_value(f"Tag values must consist of at most 256 {_CHARACTERS}")
        merged[key] = value
    if len(merged) > TAGS_MAX:
        raise QueryFault("TagLimitExceeded", f"A resource can have at most {TAGS_MAX} tags.")
    return merged
