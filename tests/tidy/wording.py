"""Counts of vague words and names, which are symptoms of text that breaks CONTRIBUTING.md's rules.

`python -m tests.tidy.wording PATH...` lists every hit in the given files or directories. Fix a hit
by rewriting the sentence, not by replacing one word.
"""

from __future__ import annotations

import ast
import io
import re
import sys
import tokenize
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

VAGUE_WORDS = (
    *("what", "whatever", "who", "whoever", "whom", "he", "him", "his"),
    *("somebody", "nobody", "anybody", "everybody", "strangers?", "keeper", "doors?"),
    *("tells?", "told", "asks?", "asked", "hears?", "heard", "says", "said", "mends?", "mended"),
    *("anew", "for ever", "by itself", "stacks? within", "gives? back", "lets? go", "puts? right"),
)
VAGUE_NAMES = frozenset(
    (
        *("one", "found", "given", "wanted", "held", "told", "asked", "shown", "made", "kept"),
        *("several", "named", "said", "own", "tell", "ask", "look", "whole", "fits"),
        *("let_go", "see_after"),
    )
)
SUFFIXES = (".py", ".md", ".html")
SENTENCE_WORDS_MIN = 5  # Shorter strings are usually keys or formats.

_VAGUE_WORD = re.compile(rf"\b(?:{'|'.join(VAGUE_WORDS)})\b", re.IGNORECASE)
_CODE_SPAN = re.compile(r"`[^`]*`")
_MARKUP = re.compile(r"(?ms)^\s*```.*?^\s*```|<[^>\n]*>|\{[{%][^\n]*?[}%]\}")


@dataclass
class Report:
    """The size of some files, and their hits as `path:line: word`."""

    word_count: int = 0
    code_line_count: int = 0
    vague_words: list[str] = field(default_factory=list)
    vague_names: list[str] = field(default_factory=list)

    @property
    def words_per_10k(self) -> float:
        return 10_000 * len(self.vague_words) / max(1, self.word_count)

    @property
    def names_per_1k_lines(self) -> float:
        return 1_000 * len(self.vague_names) / max(1, self.code_line_count)

    def add_prose(self, path: Path, line: int, text: str) -> None:
        for number, prose in enumerate(_CODE_SPAN.sub(" ", text).split("\n"), line):
            self.word_count += len(re.findall(r"[A-Za-z']+", prose))
            self.vague_words += [f"{path}:{number}: {word}" for word in _VAGUE_WORD.findall(prose)]

    def add_python(self, path: Path, source: str) -> None:
        self.code_line_count += source.count("\n")
        last_comment_line = source.count("\n", 0, source.rfind("#") + 1) + 1
        for token in tokenize.generate_tokens(io.StringIO(source).readline):
            if token.start[0] > last_comment_line:
                break
            if token.type == tokenize.COMMENT:
                self.add_prose(path, token.start[0], token.string)
        for node in ast.walk(ast.parse(source)):
            name = bound_name(node)
            if name.strip("_").lower() in VAGUE_NAMES:
                self.vague_names.append(f"{path}:{node.lineno}: {name} (name)")
            elif name.startswith("test_"):
                self.add_prose(path, node.lineno, name.replace("_", " "))
            elif _is_sentence(node):
                self.add_prose(path, node.lineno, node.value)


def bound_name(node: ast.AST) -> str:
    if isinstance(node, ast.Name):
        return node.id if isinstance(node.ctx, ast.Store) else ""
    if isinstance(node, ast.arg):
        return node.arg
    is_definition = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef)
    return node.name if is_definition else ""


def _is_sentence(node: ast.AST) -> bool:
    is_string = isinstance(node, ast.Constant) and isinstance(node.value, str)
    return is_string and len(node.value.split()) >= SENTENCE_WORDS_MIN


def measure(paths: Iterable[Path]) -> Report:
    """Return the combined report of Python, Markdown and HTML files."""
    report = Report()
    for path in paths:
        text = path.read_text()
        if path.suffix == ".py":
            report.add_python(path, text)
        else:
            report.add_prose(
                path, 1, _MARKUP.sub(lambda tag: " " + "\n" * tag[0].count("\n"), text)
            )
    return report


def files_below(root: Path, suffixes: tuple[str, ...] = SUFFIXES) -> Iterator[Path]:
    """Yield `root` if it is a file, or else the files below it that have one of the suffixes."""
    candidates = [root] if root.is_file() else sorted(root.rglob("*"))
    return (path for path in candidates if path.suffix in suffixes)


if __name__ == "__main__":
    hits = measure(path for argument in sys.argv[1:] for path in files_below(Path(argument)))
    print(*hits.vague_words, *hits.vague_names, sep="\n")
