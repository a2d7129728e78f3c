"""The links, paths and symbols in the documents exist."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

from tests.tidy.source import PACKAGES, ROOT
from tests.tidy.wording import files_below

LINK = re.compile(r"\]\((?!https?:|mailto:)([^)#\s]*)(?:#([^)]*))?\)")
SOURCE_PATH = re.compile(r"`((?:[\w-]+/)*(?:[\w-]+\.(?:py|md))|(?:[\w-]+/){2,})`")
SYMBOL = re.compile(rf"`((?:{'|'.join(PACKAGES)})(?:\.\w+){{2,}})`")
FENCED = re.compile(r"(?ms)^\s*```.*?^\s*```")


def documents() -> list[Path]:
    directories = (ROOT / name for name in ("docs", *PACKAGES))
    nested = [path for directory in directories for path in files_below(directory, (".md",))]
    return [*sorted(ROOT.glob("*.md")), *nested]


def prose_of(document: Path) -> str:
    return FENCED.sub("", document.read_text())


def anchors_of(document: Path) -> set[str]:
    headings = re.findall(r"(?m)^#+ (.*)", prose_of(document))
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def broken_links(document: Path) -> Iterator[str]:
    for path, anchor in LINK.findall(prose_of(document)):
        target = document.parent / path if path else document
        if not target.exists() or (anchor and anchor not in anchors_of(target)):
            yield f"{document.relative_to(ROOT)}: {path}#{anchor}"


def is_defined(symbol: str) -> bool:
    """Return True if a dotted name is a module, or a word in the module that it starts with."""
    parts = symbol.split(".")
    for length in range(len(parts), 1, -1):
        path = ROOT.joinpath(*parts[:length])
        if path.is_dir():
            return length == len(parts)
        if path.with_suffix(".py").exists():
            words = set(re.findall(r"\w+", path.with_suffix(".py").read_text()))
            return words.issuperset(parts[length:])
    # Event types and metrics, such as `volume.create.end`, can start with a package's name.
    return parts[0] in {"volume", "ring", "store", "proxy"}


def test_links_lead_to_existing_files_and_headings() -> None:
    assert [link for document in documents() for link in broken_links(document)] == []


def test_named_source_files_exist() -> None:
    """A document may shorten a path by omitting its leading directories."""
    roots = (ROOT / name for name in ("docs", "tests", *PACKAGES))
    paths = [*ROOT.glob("*.md"), *(path for root in roots for path in root.rglob("*"))]
    listing = "".join(f"/{path.relative_to(ROOT)}{'/' * path.is_dir()}\n" for path in paths)
    missing = [
        f"{document.relative_to(ROOT)}: {path}"
        for document in documents()
        for path in SOURCE_PATH.findall(prose_of(document))
        if f"/{path}\n" not in listing
        and (not path.endswith("/") or path.partition("/")[0] in {"docs", "tests", *PACKAGES})
    ]
    assert missing == []


def test_named_symbols_exist() -> None:
    missing = [
        f"{document.relative_to(ROOT)}: {symbol}"
        for document in documents()
        for symbol in SYMBOL.findall(prose_of(document))
        if not is_defined(symbol)
    ]
    assert missing == []
