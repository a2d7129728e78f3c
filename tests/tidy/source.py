"""The project's source files, parsed for the convention tests."""

from __future__ import annotations

import ast
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache, cached_property
from itertools import chain
from pathlib import Path

ROOT = Path(__file__).parents[2]
_PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
PACKAGES = tuple(_PROJECT["tool"]["importlinter"]["root_packages"])


@dataclass(frozen=True)
class Module:
    """A source file with its path from the repository root, its text and its AST."""

    path: str
    text: str

    @cached_property
    def tree(self) -> ast.Module:
        return ast.parse(self.text)

    @property
    def docstring(self) -> str:
        return ast.get_docstring(self.tree) or ""

    @property
    def pure(self) -> bool:
        return self.docstring.partition("\n")[0].endswith("Pure.")

    @cached_property
    def nodes(self) -> tuple[ast.AST, ...]:
        """All nodes of the AST."""
        return tuple(ast.walk(self.tree))

    def imports(self) -> Iterator[str]:
        """Yield the full names of all imports anywhere in the file."""
        for node in self.nodes:
            if isinstance(node, ast.Import):
                yield from (alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
                yield from (f"{node.module}.{alias.name}" for alias in node.names)


def modules(*packages: str) -> tuple[Module, ...]:
    """Return the modules of the given packages, or of all packages, in order."""
    return tuple(chain.from_iterable(_read_package(package) for package in packages or PACKAGES))


@cache
def _read_package(package: str) -> tuple[Module, ...]:
    package_modules = []
    for path in sorted((ROOT / package).rglob("*.py")):
        text = path.read_text()
        package_modules.append(Module(str(path.relative_to(ROOT)), text))
    assert package_modules, f"{package} is not a directory of source files"
    return tuple(package_modules)
