"""A process that delays the packets between pairs of TUN devices, for kernels without netem."""

from __future__ import annotations

import os
import select
import sys
import time
from collections import deque

PACKET_BYTES_MAX = 65_000  # Large packets reduce the relay's CPU time per byte.


def relay(delay_s: float, fds: list[int]) -> None:
    """Forward packets between the devices 2N and 2N + 1 until standard input closes."""
    far_ends = {fd: fds[index ^ 1] for index, fd in enumerate(fds)}
    pending: deque[tuple[float, int, bytes]] = deque()
    while True:
        timeout_s = max(0, pending[0][0] - time.monotonic()) if pending else None
        for fd in select.select([sys.stdin.fileno(), *fds], [], [], timeout_s)[0]:
            if fd not in far_ends:
                return
            packet = os.read(fd, PACKET_BYTES_MAX)
            pending.append((time.monotonic() + delay_s, far_ends[fd], packet))
        while pending and pending[0][0] <= time.monotonic():
            os.write(*pending.popleft()[1:])


if __name__ == "__main__":
    relay(float(sys.argv[1]) / 1000, [int(fd) for fd in sys.argv[2:]])
