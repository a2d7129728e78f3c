"""Regular expressions for name and address filters, matched by RE2 in linear time. Pure."""

from __future__ import annotations

import re2

from core.api.fault import bad_request

PATTERN_CHARS = 255
# Memory for one compiled pattern and its automaton. The `re2` module caches 128 patterns.
MEMORY_BYTES_MAX = 128 * 1024
# In the worst case, each input byte runs every instruction. Counted repetitions and Unicode classes
# expand to many instructions.
INSTRUCTIONS_MAX = 500


class Pattern:
    """A compiled filter pattern. The constructor raises Fault 400 if the pattern is invalid."""

    def __init__(self, text: str) -> None:
        if len(text) > PATTERN_CHARS:
            raise bad_request("The pattern is too long.")
        options = re2.Options()
        options.log_errors = False
        options.max_mem = MEMORY_BYTES_MAX
        options.never_capture = options.dot_nl = True
        try:
            self._compiled = re2.compile(text.encode("utf-8", "replace"), options)
        except re2.error as error:
            reason = error.args[0].decode("utf-8", "replace")
            raise bad_request(f"The pattern is not a valid regular expression: {reason}.") from None
        if self._compiled.programsize > INSTRUCTIONS_MAX:
            raise bad_request("The pattern is too complex: use fewer repetitions and classes.")

    def search(self, text: str) -> bool:
        """Return True if the pattern matches anywhere in `text` that its anchors allow."""
        return self._compiled.search(text.encode("utf-8", "replace")) is not None
