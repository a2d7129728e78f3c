"""Format detection and safety checks of image data, before other components read it."""

from __future__ import annotations

from imaged.formats.detect import detect
from imaged.formats.finding import READ_BYTES_MAX, Finding
from volume.contract import Disk

READ_COUNT_MAX = 64


async def inspect_volume(disk: Disk, size: int) -> Finding:
    """Detect the format of a volume's first `size` bytes.

    Read failures raise Unavailable or Corrupt.
    """
    parser = detect(size)
    try:
        request = next(parser)
        for _ in range(READ_COUNT_MAX):
            end = min(request.offset + min(request.length, READ_BYTES_MAX), size)
            data = (
                bytes(await disk.read(request.offset, end - request.offset))
                if request.offset < end
                else b""
            )
            request = parser.send(data)
    except StopIteration as done:
        finding: Finding = done.value
        return finding
    return Finding("endless", None, ("its header contains circular references",))
