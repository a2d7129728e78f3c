"""The documentation in docs/, served by the console so that it is available offline.

URLs mirror the file names, so the relative links and pictures of a document work unchanged.
"""

from __future__ import annotations

from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING

from core.errors import NotFound
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.render import HERE, show
from ringstack.dashboard.request_context import PREFIX, PageRequest

if TYPE_CHECKING:
    from ringstack.dashboard.markdown import Document

DIRECTORY = (HERE / "docs").resolve()  # A link in a clone, and a copy in a wheel.
CONTENT_TYPES = {
    ".png": "image/png",
    ".svg": "image/svg+xml",
    ".py": "text/plain; charset=utf-8",
    ".yaml": "text/plain; charset=utf-8",
    ".yml": "text/plain; charset=utf-8",
}


@cache
def published_files() -> dict[str, Path]:
    """Return the documents, pictures and examples by relative path.

    Requests select from this table, so no part of a URL reaches the file system.
    """
    return {
        path.relative_to(DIRECTORY).as_posix(): path
        for path in DIRECTORY.rglob("*")
        if path.suffix in {".md", *CONTENT_TYPES} and path.is_file() and not path.is_symlink()
    }


@cache
def load_document(path: Path) -> Document:
    """Read and render a document. The Markdown parser is imported on first use."""
    from ringstack.dashboard.markdown import render

    return render(path.read_text(encoding="utf-8"))


async def document(context: PageRequest) -> Response:
    """Render a document, or return a picture or an example file."""
    env, name = context.console.env, "/".join(context.path_params.values())
    if not name:
        return login.redirect(f"{PREFIX}/docs/index.md")
    path = (await env.offload(published_files)).get(name)
    if path is None:
        raise NotFound("NoPage", "The documentation has no such page.")
    if path.suffix in CONTENT_TYPES:
        headers = [("Content-Type", CONTENT_TYPES[path.suffix])]
        return Response(200, headers, await env.offload(path.read_bytes))
    rendered = await env.offload(partial(load_document, path))
    return await show(context, "document.html", document=rendered, is_index=name == "index.md")
