"""All limits of the system, with assertions that they are consistent. Pure.

Sizes are in bytes and times in seconds, unless the name has another unit. Limits that clients can
reach are also published (`/info`, docs/reference/conformance-s3.md).
"""

from __future__ import annotations

KIB = 1024
MIB = 1024 * KIB
GIB = 1024 * MIB

# HTTP server
URL_BYTES_MAX = 16 * KIB
HEADER_BYTES_MAX = 64 * KIB  # Total for all header lines of one request.
HEADER_COUNT_MAX = 256
BODY_BUFFER_HIGH_BYTES = 1 * MIB  # Reading from the client pauses above this.
BODY_BUFFER_LOW_BYTES = 256 * KIB
# An unread body up to this size is drained to keep the connection open.
BODY_DRAIN_BYTES_MAX = 1 * MIB
# Bytes of a rejected body that are discarded after the response, before a reset.
LINGER_BYTES_MAX = 64 * MIB
LINGER_S = 5.0
PIPELINED_REQUESTS_MAX = 16
HEADER_TIMEOUT_S = 30.0  # From the first byte of a request to the end of its headers.
IDLE_TIMEOUT_S = 75.0  # Between requests.
UPLOAD_PAUSE_S = 60.0  # Between two chunks of a request body.
BODY_TIMEOUT_S = (
    24 * 3600.0
)  # How long a client may leave a response unread, unless its connection slot is needed.
BODY_GRACE_S = 60.0  # How far a body may lag behind the minimum rate.
BODY_BYTES_PER_S_MIN = 500  # Minimum average rate, deliberately very low.
CONNECTIONS_MAX = 10_000
OTHER_FILES = 512  # File descriptors reserved for a daemon's databases, links and pipes.

# Names (Swift API: 256 and 1024; S3: 63 and 1024)
ACCOUNT_NAME_BYTES_MAX = 256
CONTAINER_NAME_BYTES_MAX = 256
OBJECT_NAME_BYTES_MAX = 1024

# Objects
STRIPE_BYTES = 4 * MIB
INLINE_BYTES_MAX = 8 * KIB
OBJECT_BYTES_MAX = 5 * 1024 * GIB  # The largest S3 object, 5 TiB.
PUT_BYTES_MAX = 5 * GIB + 2 * MIB  # One PUT or part (Swift's max_file_size).
# Maximum number of bodies, or ranges of bodies, in one object.
MANIFEST_ENTRIES_MAX = 660_000
SUM_BLOCK_BYTES = 4 * KIB  # Bytes per checksum in a blob, and so the smallest readable unit.
LISTING_LIMIT_MAX = 10_000
SHARD_ROWS = 50_000  # Objects at which an index range is split.
MULTIPART_PARTS_MAX = 10_000

# Data plane
FRAME_BYTES_MAX = 16 * MIB
FRAME_HEAD_BYTES_MAX = 4 * MIB
RECORD_META_BYTES_MAX = 12 * MIB  # Must hold a manifest with MANIFEST_ENTRIES_MAX entries.
SEGMENT_BYTES = 256 * MIB
GROUP_BYTES_MAX = 16 * MIB  # One group commit.
GROUP_RECORDS_MAX = 512
LINEAGE_MAX = 64
LINEAGE_WINDOW_US = 60_000_000
MUTATION_DEADLINE_S = 20.0
READ_DEADLINE_S = 20.0
CEILING_AHEAD_US = 4_000_000  # How far ahead of the clock one synced ceiling covers promises.

assert INLINE_BYTES_MAX < STRIPE_BYTES <= OBJECT_BYTES_MAX
assert STRIPE_BYTES + MIB < FRAME_BYTES_MAX
assert RECORD_META_BYTES_MAX + INLINE_BYTES_MAX < FRAME_BYTES_MAX <= GROUP_BYTES_MAX < SEGMENT_BYTES
# A packed entry is little more than its ID.
assert MANIFEST_ENTRIES_MAX * 18 <= RECORD_META_BYTES_MAX
# 8 MiB is the default part size of clients.
assert MANIFEST_ENTRIES_MAX * 8 * MIB >= OBJECT_BYTES_MAX
assert OBJECT_BYTES_MAX <= MULTIPART_PARTS_MAX * PUT_BYTES_MAX
assert MULTIPART_PARTS_MAX <= MANIFEST_ENTRIES_MAX
assert STRIPE_BYTES % SUM_BLOCK_BYTES == 0
assert MUTATION_DEADLINE_S * 1e6 < LINEAGE_WINDOW_US
assert BODY_BUFFER_LOW_BYTES < BODY_BUFFER_HIGH_BYTES
RESERVED_WORDS = 8  # Words at the start of a table of shared counters that are not counters.
