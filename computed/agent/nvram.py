"""What the UEFI of machines remembers (which disk to boot from, and how) is with the API as well, and so goes along with a server.

Disks are on the ring; this is the one file of a host without which a guest may not start elsewhere.
"""

from __future__ import annotations

import asyncio
import logging
import zlib
from pathlib import Path
from typing import Protocol

from computed.agent.domain_xml import VARIABLES, variables_path
from core.errors import Corrupt, NotFound, RingstackError
from core.real import write_durably

log = logging.getLogger("ringstack.compute")

EVERY_S = 30.0  # for a host that dies
FILE_BYTES_MAX = 4 << 20  # of which firmware has half a MiB


class NvramApi(Protocol):
    """The Compute API, which has it compressed."""

    async def firmware(self, server_id: str) -> bytes:
        """What is kept for a server of this host; empty when there is nothing. Raises NotFound, Unavailable."""
        ...

    async def keep_firmware(self, server_id: str, variables: bytes) -> None:
        """Keep it. Raises NotFound for a server that is not this host's any more, Unavailable."""
        ...


class NvramStore:
    """Of the machines of one host. `directory`: where their files are."""

    def __init__(self, directory: Path, keeper: NvramApi) -> None:
        self._directory = directory
        self._keeper = keeper
        self._kept: dict[str, int] = {}  # when the file was written that the API has, by server

    def _path(self, server_id: str) -> Path:
        return Path(variables_path(str(self._directory), server_id))

    async def bring(self, server_id: str) -> None:
        """Before a machine is made: the file, if it had one elsewhere. Raises Unavailable."""
        path = self._path(server_id)
        if not path.exists() and (data := await self._keeper.firmware(server_id)):
            try:
                await asyncio.to_thread(lambda: write_durably(path, _unpacked(data)))
            except Corrupt as error:  # most guests start without it
                log.warning("server %s begins with new firmware variables: %s", server_id, error)

    async def keep(self, server_id: str) -> None:
        """Before a machine goes, and now and then. Raises Unavailable."""
        path = self._path(server_id)
        try:
            written = path.stat().st_mtime_ns
            if self._kept.get(server_id) == written:
                return
            data = await asyncio.to_thread(lambda: zlib.compress(path.read_bytes(), 1))
        except FileNotFoundError:  # it has none
            return
        try:
            await self._keeper.keep_firmware(server_id, data)
        except NotFound:  # it is deleted, or another host's by now, which knows better
            return
        self._kept[server_id] = written

    async def keep_for_ever(self) -> None:
        """All of them, again and again."""
        while True:
            await asyncio.sleep(EVERY_S)
            names = {path.stem for path in self._directory.glob("*" + VARIABLES)}
            for gone in self._kept.keys() - names:
                del self._kept[gone]
            for server_id in sorted(names):
                try:
                    await self.keep(server_id)
                except (RingstackError, OSError) as error:
                    log.info("what server %s remembers is not kept now: %s", server_id, error)


def _unpacked(data: bytes) -> bytes:
    """What another host has packed, who may have written anything. Raises Corrupt."""
    unpacker = zlib.decompressobj()
    try:
        found = unpacker.decompress(data, FILE_BYTES_MAX)
    except zlib.error as error:
        raise Corrupt("Firmware", f"what its UEFI remembers cannot be read: {error}") from None
    if not unpacker.eof:
        raise Corrupt("Firmware", "what its UEFI remembers is cut off, or too long")
    return found
