"""`python -m tests.tidy.sizes`: list the ten longest files and functions."""

from __future__ import annotations

import ast

from tests.tidy.source import modules

TOP_COUNT = 10


def longest_files() -> list[tuple[int, str]]:
    """Return (lines, path) pairs, longest first."""
    return sorted(((len(m.text.splitlines()), m.path) for m in modules()), reverse=True)[:TOP_COUNT]


def longest_functions() -> list[tuple[int, str]]:
    """Return (lines, "path:line name") pairs, longest first."""
    sizes = []
    for module in modules():
        for node in module.nodes:
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                lines = (node.end_lineno or node.lineno) - node.lineno + 1
                sizes.append((lines, f"{module.path}:{node.lineno} {node.name}"))
    return sorted(sizes, reverse=True)[:TOP_COUNT]


def main() -> None:
    for title, rows in (("files", longest_files()), ("functions", longest_functions())):
        print(f"the longest {title}")
        for lines, name in rows:
            print(f"{lines:>6}  {name}")


if __name__ == "__main__":
    main()
