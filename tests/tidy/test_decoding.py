"""A handler of msgspec's errors must also handle invalid UTF-8 and deep nesting."""

from __future__ import annotations

import re

from tests.tidy.source import modules

NARROW_HANDLER = re.compile(r"(except|suppress).*msgspec\.(Msgspec|Decode)Error")


def test_no_handler_names_only_the_errors_of_msgspec() -> None:
    narrow = [module.path for module in modules() if NARROW_HANDLER.search(module.text)]
    assert narrow == [], "Catch core.decoding.DECODE_ERRORS instead."
