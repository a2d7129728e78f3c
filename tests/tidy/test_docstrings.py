"""Checks that every module has a concise docstring."""

from __future__ import annotations

from tests.tidy.source import modules


def test_every_module_has_a_docstring() -> None:
    """Its first line must be a sentence, and it may have at most 20 lines."""
    for module in modules():
        first = module.docstring.partition("\n")[0]
        assert len(first) > 10, f"{module.path} has no docstring"
        assert first[-1] in ".:?", f"{module.path}: {first!r} is no sentence"
        assert len(module.docstring.splitlines()) <= 20, f"{module.path}: a docstring, not a manual"
