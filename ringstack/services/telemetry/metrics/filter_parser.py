"""Parser that turns a filter string into the search tree used in request bodies. Pure.

An example is `server_group = "x" and not id in [a, b]`. A condition is a name, an operator and a
value. `not` binds tighter than `and`, which binds tighter than `or`. As in Gnocchi, `==` is valid
in bodies but not here.
"""

from __future__ import annotations

import re
from typing import Any, NoReturn

from ringstack.services.telemetry.metrics.fault import MetricFault

CHARS_MAX = 20_000
DEPTH_MAX = 20
TOKEN = re.compile(
    r"""\s*(?:
      (?P<quoted>"[^"]*"|'[^']*')
    | (?P<uuid>[0-9a-fA-F]{8}(?:-?[0-9a-fA-F]{4}){3}-?[0-9a-fA-F]{12}(?![\w-]))
    | (?P<number>[+-]?\d+(?:\.\d*)?(?:[eE][+-]?\d+)?(?![\w-]))
    | (?P<word>[A-Za-z][A-Za-z0-9_]*)
    | (?P<sign>>=|<=|!=|[><=≠≥≤∧\N{LOGICAL OR}()\[\],])
    )""",
    re.VERBOSE,
)
OPERATORS = frozenset(
    {">=", "<=", "!=", ">", "<", "=", "≠", "≥", "≤"}
    | {"eq", "ne", "lt", "gt", "ge", "le", "in", "like"}
)
CONSTANTS = {
    **dict.fromkeys(("None", "none", "null")),
    **dict.fromkeys(("True", "true"), True),
    **dict.fromkeys(("False", "false"), False),
}
Token = tuple[str, str]
END: Token = ("end", "end of text")


def tokenize(text: str) -> list[Token]:
    """Split a filter string into (kind, text) tokens, or raise Fault 400."""
    if len(text) > CHARS_MAX:
        raise MetricFault(400, f"Invalid filter: more than {CHARS_MAX} characters")
    tokens: list[Token] = []
    at, end = 0, len(text.rstrip())
    while at < end:
        match = TOKEN.match(text, at)
        if match is None or match.lastgroup is None:
            raise MetricFault(400, f"Invalid filter: Expected a name or a value (at char {at})")
        tokens.append((match.lastgroup, match[match.lastgroup]))
        at = match.end()
    return tokens


class _Parser:
    """Single-pass recursive descent parser over the tokens."""

    def __init__(self, tokens: list[Token]) -> None:
        self._tokens = tokens
        self._at = 0

    def peek(self) -> Token:
        return self._tokens[self._at] if self._at < len(self._tokens) else END

    def accept(self, *candidates: str) -> bool:
        """Consume the next token and return True if it is one of the candidates."""
        kind, text = self.peek()
        if kind in {"word", "sign"} and text in candidates:
            self._at += 1
            return True
        return False

    def fail(self, expected: str) -> NoReturn:
        raise MetricFault(
            400, f"Invalid filter: Expected {expected}, found '{self.peek()[1][:80]}'"
        )

    def disjunction(self, depth: int) -> Any:
        parts = [self.conjunction(depth)]
        while self.accept("or", "\N{LOGICAL OR}"):
            parts.append(self.conjunction(depth))
        return parts[0] if len(parts) == 1 else {"or": parts}

    def conjunction(self, depth: int) -> Any:
        parts = [self.comparison(depth)]
        while self.accept("and", "∧"):
            parts.append(self.comparison(depth))
        return parts[0] if len(parts) == 1 else {"and": parts}

    def comparison(self, depth: int) -> Any:
        if depth > DEPTH_MAX:
            self.fail(f"at most {DEPTH_MAX} levels")
        if self.accept("not"):
            return {"not": self.comparison(depth + 1)}
        if self.accept("("):
            inner = self.disjunction(depth + 1)
            if not self.accept(")"):
                self.fail("')'")
            return inner
        kind, name = self.peek()
        if kind not in {"word", "quoted"}:
            self.fail("a name")
        self._at += 1
        operator = self.peek()[1]
        if not self.accept(*OPERATORS):
            self.fail("an operator")
        return {operator: {name.strip("\"'"): self.value()}}

    def value(self) -> Any:
        if not self.accept("["):
            return self.term()
        items: list[Any] = []
        while not self.accept("]"):
            if items and not self.accept(","):
                self.fail("',' or ']'")
            items.append(self.term())
        return items

    def term(self) -> Any:
        kind, text = self.peek()
        if kind in {"sign", "end"}:
            self.fail("a value")
        self._at += 1
        if kind == "quoted":
            return text[1:-1]
        if kind == "number":
            return float(text)
        return CONSTANTS.get(text, text) if kind == "word" else text


def parse_filter(text: str) -> Any:
    """Parse a filter string into a search tree, or raise Fault 400."""
    parser = _Parser(tokenize(text))
    tree = parser.disjunction(0)
    if parser.peek() is not END:
        parser.fail("end of text")
    return tree
