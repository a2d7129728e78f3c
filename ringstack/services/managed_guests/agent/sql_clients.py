"""Minimal PostgreSQL and MariaDB clients for the superuser's Unix socket.

Starting `psql` or `mariadb` takes seconds in an emulated guest, and both interpret commands in
their input. These clients send each statement to the server unchanged. The server authenticates the
agent by its user ID.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Self

from .data_volume import EngineError

# Values are in text format, and NULL is "".
Row = dict[str, str]


class Client:
    """A connection. Its methods raise EngineError or OSError."""

    def __init__(self, path: Path, timeout_s: float) -> None:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(timeout_s)
            connection.connect(str(path))
            self._stream = connection.makefile("rwb")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """End the session, which the server may already have ended."""
        with suppress(OSError), self._stream:
            self._quit()

    def query(self, statement: str) -> list[Row]:
        """Run a statement and return its rows."""
        raise NotImplementedError

    def column(self, statement: str) -> list[str]:
        """Run a statement and return its first column."""
        return [next(iter(row.values())) for row in self.query(statement)]

    def _quit(self) -> None:
        raise NotImplementedError

    def _write(self, data: bytes) -> None:
        self._stream.write(data)
        self._stream.flush()

    def _read(self, size: int) -> bytes:
        data = self._stream.read(size)
        if len(data) < size:
            raise EngineError("The engine closed the connection.")
        return data


def quote(text: str, mark: str = "'") -> str:
    """Quote a literal or an identifier, for a session in which backslashes are not escapes."""
    if "\0" in text:
        raise EngineError("A name or value contains a NUL character.")
    return mark + text.replace(mark, mark * 2) + mark


class PostgresClient(Client):
    """A connection with the simple query protocol 3.0."""

    def __init__(self, path: Path, timeout_s: float, parameters: Mapping[str, str]) -> None:
        super().__init__(path, timeout_s)
        pairs = "".join(f"{name}\0{value}\0" for name, value in parameters.items())
        self._exchange(b"", b"\0\3\0\0" + pairs.encode())

    def query(self, statement: str) -> list[Row]:
        return self._exchange(b"Q", statement.encode())

    def _quit(self) -> None:
        self._write(b"X\0\0\0\4")

    def _exchange(self, kind: bytes, body: bytes) -> list[Row]:
        self._write(kind + struct.pack("!I", len(body) + 5) + body + b"\0")
        names: list[str] = []
        rows: list[Row] = []
        error = ""
        while kind != b"Z":
            kind, size = struct.unpack("!cI", self._read(5))
            body = self._read(size - 4)
            if kind == b"E":
                fields = {part[:1]: part[1:] for part in body.decode(errors="replace").split("\0")}
                error = fields["M"]
                if fields.get("V") != "ERROR":
                    break
            elif kind == b"T":
                names, body = [], body[2:]
                while body:
                    name, _, body = body.partition(b"\0")
                    names.append(name.decode())
                    body = body[18:]
            elif kind == b"D":
                rows.append({})
                body = body[2:]
                for column in names:
                    end = 4 + max(0, struct.unpack_from("!i", body)[0])
                    rows[-1][column], body = body[4:end].decode(errors="replace"), body[end:]
        if error:
            raise EngineError(error)
        return rows


class MariadbClient(Client):
    """A connection with the text protocol 4.1, without multiple statements or local files."""

    def __init__(self, path: Path, timeout_s: float) -> None:
        super().__init__(path, timeout_s)
        self._receive()
        # The flags are LONG_PASSWORD, PROTOCOL_41, SECURE_CONNECTION and PLUGIN_AUTH.
        login = struct.pack("<IIB23x", 0x88201, 2**24, 45) + b"root\0\0mysql_native_password\0"
        self._send(login)
        while self._receive()[0] != 0:  # The server tries each of the account's plugins.
            self._send(b"")

    def query(self, statement: str) -> list[Row]:
        self._sequence = 0
        self._send(b"\3" + statement.encode())
        if self._receive()[0] == 0:
            return []
        names = [fields[4] for fields in self._records(5)]
        return [dict(zip(names, fields, strict=True)) for fields in self._records(len(names))]

    def _quit(self) -> None:
        self._write(b"\1\0\0\0\1")

    def _send(self, body: bytes) -> None:
        self._write(struct.pack("<I", len(body) | self._sequence << 24) + body)

    def _receive(self) -> bytes:
        header = self._read(4)
        self._sequence = (header[3] + 1) % 256
        body = self._read(int.from_bytes(header[:3], "little"))
        if body[0] == 0xFF:
            raise EngineError(body[9 if body[3:4] == b"#" else 3 :].decode(errors="replace"))
        return body

    def _records(self, field_count: int) -> list[list[str]]:
        records: list[list[str]] = []
        while (body := self._receive())[0] != 0xFE:
            records.append([])
            for _ in range(field_count):
                start = {0xFC: 3, 0xFD: 4}.get(body[0], 1)
                size = body[0] if body[0] < 0xFB else int.from_bytes(body[1:start], "little")
                records[-1].append(body[start : start + size].decode(errors="replace"))
                body = body[start + size :]
        return records
