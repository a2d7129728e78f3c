"""The links, paths and symbols in the documents exist."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from tests.tidy.documents import documents
from tests.tidy.source import PACKAGES, ROOT
from tests.tidy.wording import files_below

LINK = re.compile(r"\]\((?!https?:|mailto:)([^)#\s]*)(?:#([^)]*))?\)")
SOURCE_PATH = re.compile(r"`((?:[\w-]+/)*(?:[\w-]+\.(?:py|md))|(?:[\w-]+/){2,})`")
SYMBOL = re.compile(rf"`((?:{'|'.join(PACKAGES)})(?:\.\w+){{2,}})`")
SYMBOL_IN_FILE = re.compile(r"`([\w.]+)`\s+(?:in|from)\s+`((?:\w+/)+\w+\.py)`")
FENCED = re.compile(r"(?ms)^\s*```.*?^\s*```")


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


def definitions_in(path: Path) -> set[str]:
    """Return the names of the functions, classes, variables and attributes that a file defines."""
    names: set[str] = set()
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            names.add(node.name)
        elif isinstance(node, ast.Name | ast.Attribute) and isinstance(node.ctx, ast.Store):
            names.add(node.id if isinstance(node, ast.Name) else node.attr)
    return names


def is_defined(symbol: str) -> bool:
    """Return True if a dotted name is a module, or is defined in the module that it starts with."""
    parts = symbol.split(".")
    for length in range(len(parts), 1, -1):
        path = ROOT.joinpath(*parts[:length])
        if path.is_dir():
            return length == len(parts)
        if path.with_suffix(".py").exists():
            return definitions_in(path.with_suffix(".py")).issuperset(parts[length:])
    # Event types and metrics, such as `volume.create.end`, can start with a package's name.
    return parts[0] in {"volume", "ring", "store", "proxy"}


def test_links_lead_to_existing_files_and_headings() -> None:
    assert [link for document in documents() for link in broken_links(document)] == []


def test_named_source_files_exist() -> None:
    """A document may shorten a path by omitting its leading directories."""
    roots = (ROOT / name for name in ("docs", "examples", "tests", *PACKAGES))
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


def test_symbols_exist_in_the_files_that_are_named_with_them() -> None:
    """This covers phrases such as "`authorize` in `imaged/access.py`"."""
    missing = [
        f"{document.relative_to(ROOT)}: {symbol} in {path}"
        for document in documents()
        for symbol, path in SYMBOL_IN_FILE.findall(prose_of(document))
        if (ROOT / path).exists() and symbol.split(".")[-1] not in definitions_in(ROOT / path)
    ]
    assert missing == []


def test_service_guide_shows_the_files_of_its_example() -> None:
    """Only the generated revision and the files with nothing but a docstring are omitted."""
    guide, examples = ROOT / "docs/internals/adding-a-service.md", ROOT / "examples"
    listings = dict(re.findall(r"(?ms)^`(noted/\S+)`:\n\n```\w+\n(.*?)^```", guide.read_text()))
    assert listings == {
        str(path.relative_to(examples)): path.read_text()
        for path in files_below(examples / "noted", (".py", ".yaml"))
        if path.parent.name != "versions" and len(path.read_text().splitlines()) > 1
    }
