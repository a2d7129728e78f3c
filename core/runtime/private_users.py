"""The user IDs of the processes that run a tenant's guest or load balancer. Pure.

Each resource has its own user ID, which is also its group ID. The ID is derived from the resource's
ID, so it is the same on every host, and needs no account and no record. The ranges are in the part
of the ID space that neither Debian nor systemd assigns (https://systemd.io/UIDS-GIDS/).
"""

from __future__ import annotations

import hashlib

GUEST_USERS = range(0x7000_0000, 0x7C00_0000)
BALANCER_USERS = range(0x7C00_0000, 0x7FFE_0000)


def private_user(users: range, resource_id: str) -> int:
    """Return the ID in `users` that belongs to a resource."""
    digest = hashlib.blake2b(resource_id.encode(), digest_size=8).digest()
    return users[int.from_bytes(digest) % len(users)]
