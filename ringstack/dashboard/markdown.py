"""Conversion of the project's Markdown documents to HTML without raw markup or styles. Pure."""

from __future__ import annotations

import re
from collections import Counter
from typing import NamedTuple

from markdown_it import MarkdownIt
from markdown_it.token import Token

COMMENT_LINE = re.compile(r"(?m)^<!--.*-->$")


class Document(NamedTuple):
    """A rendered document. `sections` maps the anchors of second-level headings to their text."""

    title: str
    html: str
    sections: dict[str, str]


def render(source: str) -> Document:
    """Render a document. Its headings get the same anchors as on GitHub."""
    parser = MarkdownIt("commonmark", {"html": False}).enable("table")
    tokens = parser.parse(COMMENT_LINE.sub("", source))
    title, sections, anchor_counts = "", {}, Counter[str]()
    for index, token in enumerate(tokens):
        if token.type == "heading_open":
            text = _plain_text(tokens[index + 1])
            slug = re.sub(r"[^\w -]", "", text.lower()).replace(" ", "-")
            anchor = f"{slug}-{anchor_counts[slug]}" if anchor_counts[slug] else slug
            anchor_counts[slug] += 1
            token.attrSet("id", anchor)
            title = title or text
            if token.tag == "h2":
                sections[anchor] = text
        elif token.type in {"th_open", "td_open"}:
            # The content security policy forbids the `style` attribute.
            if token.attrs.pop("style", "") == "text-align:right":
                token.attrSet("class", "n")
            if not tokens[index + 1].content:  # Screen readers expect text in a header cell.
                token.tag = tokens[index + 2].tag = "td"
        elif token.type == "table_open":
            token.attrSet("tabindex", "0")
    html = parser.renderer.render(tokens, parser.options, {})
    # Like tables, code blocks scroll sideways, so the keyboard must reach them.
    return Document(title, html.replace("<pre>", '<pre tabindex="0">'), sections)


def _plain_text(inline: Token) -> str:
    return "".join(child.content for child in inline.children or ())
