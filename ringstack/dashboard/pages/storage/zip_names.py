"""Conversion of object names to ZIP entry names that are safe to extract. Pure.

An object name can be any string. An entry name must stay inside the extraction directory, and must
not overwrite another entry, even on a file system that ignores case.
"""

from __future__ import annotations

import bisect
import posixpath
import re
import unicodedata
from collections.abc import Sequence

# Control characters, Windows path separators, and the colon of a drive letter.
UNSAFE_CHARACTER = re.compile(r"[\x00-\x1f\x7f\\]|(?<=^[A-Za-z]):")
# Windows drops final dots and spaces, so ".. " also means the parent directory.
UNSAFE_ENDING = re.compile(r"[. ]\Z")
WINDOWS_DEVICE = re.compile(r"(con|prn|aux|nul|com\d|lpt\d)(\.|\Z)", re.IGNORECASE)


def entry_names(names: Sequence[str]) -> list[str]:
    """Return a safe relative path for each name. Names that end with "/" are directories.

    A file that would collide with another file or a directory gets a number: "a (2).txt".
    """
    paths = [_safe_path(name) for name in names]
    keys = sorted(map(_collision_key, paths))
    reserved, used = set(keys), set[str]()
    last_numbers: dict[str, int] = {}

    def is_directory(key: str) -> bool:
        index = bisect.bisect_left(keys, f"{key}/")
        return index < len(keys) and keys[index].startswith(f"{key}/")

    def numbered(path: str, key: str) -> str:
        stem, extension = posixpath.splitext(path)
        while True:
            last_numbers[key] = last_numbers.get(key, 1) + 1
            candidate = f"{stem} ({last_numbers[key]}){extension}"
            candidate_key = _collision_key(candidate)
            if candidate_key not in reserved and not is_directory(candidate_key):
                reserved.add(candidate_key)
                return candidate

    entries = []
    for path in paths:
        key = _collision_key(path)
        collides = not path.endswith("/") and (key in used or is_directory(key))
        entries.append(numbered(path, key) if collides else path)
        used.add(key)
    return entries


def _safe_path(name: str) -> str:
    segments = name.removesuffix("/").split("/")
    return "/".join(map(_safe_segment, segments)) + "/" * name.endswith("/")


def _safe_segment(segment: str) -> str:
    segment = UNSAFE_ENDING.sub("_", UNSAFE_CHARACTER.sub("_", segment))
    return f"_{segment}" if not segment or WINDOWS_DEVICE.match(segment) else segment


def _collision_key(path: str) -> str:
    return unicodedata.normalize("NFC", path).casefold()
