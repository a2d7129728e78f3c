"""The template and the additional files that a stack form carries between requests. Pure."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec
import yaml

from core.decoding import DECODE_ERRORS
from core.errors import Refused
from ringstack.dashboard.form_body import Upload

FILES_CHARS_MAX = 2 << 20  # One upload may be sent under several paths.
# The argument of `get_file`, or a resource type, which may be the path of a nested template.
REFERENCE = re.compile(r"""(?:get_file|[tT]ype)["']? ?:\s{0,80}["']?([^\s"',}\]]+)""")
RELATIVE_PREFIX = re.compile(r"^(\.\.?/)+")


class Source(NamedTuple):
    """A template's text, and the uploaded files that it refers to, by file name."""

    template: str
    files: dict[str, str]


class _Dumper(yaml.CSafeDumper):  # type: ignore[misc]
    """YAML writer that keeps scripts readable, as literal blocks."""


def _represent_string(dumper: _Dumper, text: str) -> Any:
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, "|" if "\n" in text else None)


_Dumper.add_representer(str, _represent_string)


def template_text(template: Mapping[str, Any]) -> str:
    """Format a stored template as YAML. This can be slow for a large template."""
    return str(yaml.dump(template, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=100))


def digest(value: Any) -> str:
    """Return a short hash of a JSON value, with which a form records the state that it showed."""
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:16]


def unix_newlines(text: str) -> str:
    """Undo a browser's conversion of line endings to CRLF."""
    return text.replace("\r\n", "\n")


def merge_files(kept_files: Iterable[str], uploads: Sequence[Upload]) -> dict[str, str]:
    """Return the files of earlier submissions, each a JSON `[name, text]`, and the new uploads.

    Raises:
        Refused: A kept file is malformed.
    """
    try:
        files = dict(msgspec.json.decode(entry, type=tuple[str, str]) for entry in kept_files)
    except DECODE_ERRORS:
        raise Refused("BadForm", "The form's list of files is malformed.") from None
    return files | dict(uploads)


def files_by_path(source: Source, stored_texts: Iterable[str] = ()) -> dict[str, str]:
    """Return the `files` of an API request, under the paths that the templates use.

    Browsers send file names without directories, so `setup.sh` also stands for `lib/setup.sh`.
    `stored_texts` are the files and the environment of the stack that is being updated.

    Raises:
        Refused: No template refers to a file, or its name matches several different paths.
    """
    if not source.files:
        return {}
    texts = "\n".join((source.template, *source.files.values(), *stored_texts))
    paths_by_name: dict[str, list[str]] = {}
    for path in dict.fromkeys(REFERENCE.findall(texts)):
        if "/" in path and not path.startswith(("http://", "https://")):
            paths_by_name.setdefault(path.rpartition("/")[2], []).append(path)
    files: dict[str, str] = {}
    for name, text in source.files.items():
        if name not in texts:
            raise Refused("UnusedFile", f"The template does not refer to {name}. Deselect it.")
        paths = paths_by_name.get(name, [])
        _check_same_file(name, paths)
        files |= dict.fromkeys((name, *paths), text)
    if sum(map(len, files.values())) > FILES_CHARS_MAX:
        raise Refused("TooLarge", "The files are too large. Use the openstack command instead.")
    return files


def _check_same_file(name: str, paths: Sequence[str]) -> None:
    """Raise Refused unless all relative paths can lead to the same file."""
    suffixes = sorted((f"/{RELATIVE_PREFIX.sub('', path)}" for path in paths), key=len)
    if not all(suffixes[-1].endswith(suffix) for suffix in suffixes):
        message = (
            f"The template refers to several files named {name}, which an upload cannot "
            "distinguish. Rename the files, or use the openstack command."
        )
        raise Refused("AmbiguousFile", message)
