"""Config drives: instance metadata as an ISO 9660 image labelled for cloud-init.

The format is Nova's config drive, version 2.

File names are paths such as `openstack/latest/meta_data.json`. They come from the compute service
and not from users, but are still validated because they become file names.
"""

from __future__ import annotations

import base64
import binascii
import io
import re
from collections.abc import Mapping
from pathlib import Path, PurePosixPath

from core.errors import Refused
from core.real import write_durably

LABEL = "config-2"
NAME = re.compile(r"[A-Za-z0-9._-]{1,64}")
PARTS_MAX = 5
BYTES_MAX = 8 << 20


def write_config_drive(path: Path, contents: Mapping[str, str]) -> None:
    """Write a config drive image.

    `contents` maps paths to base64 data.

    Raises:
        Refused: A path or its contents are invalid, or the total is too large.
    """
    write_durably(path, build_iso(decode_files(contents)))


def decode_files(contents: Mapping[str, str]) -> dict[str, bytes]:
    """Validate and decode base64 file contents, keyed by path.

    Raises:
        Refused: A path or its contents are invalid, or the total is too large.
    """
    files = {}
    for name, text in contents.items():
        parts = PurePosixPath(name).parts
        if not 0 < len(parts) <= PARTS_MAX or not all(map(NAME.fullmatch, parts)) or ".." in parts:
            raise Refused("BadName", f"invalid config drive file name {name!r}")
        try:
            files[name] = base64.b64decode(text, validate=True)
        except (binascii.Error, ValueError):
            raise Refused("BadContents", f"{name} is not base64") from None
    if sum(map(len, files.values())) > BYTES_MAX:
        raise Refused("TooLong", f"a config drive must not exceed {BYTES_MAX >> 20} MiB")
    return files


def build_iso(files: Mapping[str, bytes]) -> bytes:
    """Build the ISO image, with Rock Ridge and Joliet names next to the short names."""
    from pycdlib.pycdlib import PyCdlib

    iso = PyCdlib()
    iso.new(interchange_level=3, joliet=3, rock_ridge="1.09", vol_ident=LABEL)
    iso_paths: dict[PurePosixPath, str] = {PurePosixPath("."): ""}
    for number, (name, data) in enumerate(sorted(files.items())):
        path = PurePosixPath(name)
        for directory in reversed(path.parents[:-1]):
            if directory not in iso_paths:
                iso_paths[directory] = f"{iso_paths[directory.parent]}/D{len(iso_paths)}"
                iso.add_directory(
                    iso_paths[directory], rr_name=directory.name, joliet_path=f"/{directory}"
                )
        iso.add_fp(
            io.BytesIO(data),
            len(data),
            f"{iso_paths[path.parent]}/F{number}.;1",
            rr_name=path.name,
            joliet_path=f"/{path}",
        )
    output = io.BytesIO()
    iso.write_fp(output)
    iso.close()
    return output.getvalue()
