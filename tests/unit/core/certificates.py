"""Self-signed certificates for HTTPS tests."""

from __future__ import annotations

import datetime as dt

from ringstack.machine import self_signed

NOW = dt.datetime.now(dt.UTC)


def create_certificate(directory, *names, now=NOW):
    files = directory / "own.crt", directory / "own.key"
    self_signed.ensure_certificate(*files, names, now)
    return files
