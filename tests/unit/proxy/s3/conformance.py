"""Generator of the table in docs/reference/conformance-s3.md.

The table is built from the routing table and the remarks already on the page. Run `python -m
tests.unit.proxy_s3.conformance` to regenerate it after implementing an operation.
"""

from __future__ import annotations

import re
from functools import partial
from pathlib import Path

from proxy.s3.app import HANDLERS
from proxy.s3.protocol.route import OPERATIONS

PAGE = Path(__file__).parents[4] / "docs" / "reference/conformance-s3.md"
_ROW = re.compile(r"^\| (\w+) \| (?:yes|no \(501\)) \| (.*) \|\n", re.MULTILINE)
_COUNT = re.compile(r"^\d+ of \d+ operations are built, \d+ of which", re.MULTILINE)


def regenerate_page(page: str) -> str:
    """Return the page updated from the routing table, with its remarks preserved."""
    remarks = dict(_ROW.findall(page))
    rows = [
        (
            f"| {name} | {'yes' if OPERATIONS[name].built else 'no (501)'} | "
            f"{remarks.get(name, '')} |\n"
        )
        for name in sorted(OPERATIONS)
    ]
    first, *rest = _ROW.finditer(page)
    end = rest[-1].end() if rest else first.end()
    page = page[: first.start()] + "".join(rows) + page[end:]
    defaults = sum(isinstance(handler, partial) for handler in HANDLERS.values())
    count = f"{len(HANDLERS)} of {len(OPERATIONS)} operations are built, {defaults} of which"
    return _COUNT.sub(count, page)


if __name__ == "__main__":
    PAGE.write_text(regenerate_page(PAGE.read_text()))
