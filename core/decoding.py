"""The exceptions that msgspec raises for malformed input. Pure."""

from __future__ import annotations

import msgspec

# msgspec does not convert the errors for invalid UTF-8 and for deep nesting to its own types.
DECODE_ERRORS = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError)
