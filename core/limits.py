"""Every maximum of the system, asserted against each other. Pure.

Sizes are bytes, times are seconds, unless the name says otherwise. A limit that a client can meet
is also published (`/info`, docs/reference/conformance-s3.md).
"""

from __future__ import annotations

KIB = 1024
MIB = 1024 * KIB
GIB = 1024 * MIB

# HTTP front
URL_BYTES_MAX = 16 * KIB
HEADER_BYTES_MAX = 64 * KIB  # all header lines of one request together
HEADER_COUNT_MAX = 256
BODY_BUFFER_HIGH_BYTES = 1 * MIB  # stop reading from the client above this
BODY_BUFFER_LOW_BYTES = 256 * KIB
BODY_DRAIN_BYTES_MAX = 1 * MIB  # an unread body up to this is swallowed to keep the connection
LINGER_BYTES_MAX = 64 * MIB  # swallowed of a refused body after the answer, before the reset
LINGER_S = 5.0
PIPELINED_REQUESTS_MAX = 16
HEADER_TIMEOUT_S = 30.0  # first byte of a request to the end of its headers
IDLE_TIMEOUT_S = 75.0  # between requests
UPLOAD_PAUSE_S = 60.0  # between two pieces of a request's body
BODY_TIMEOUT_S = (
    24 * 3600.0
)  # for which a client may leave an answer unread, if nobody needs its place
BODY_GRACE_S = 60.0  # a body may be so much later than at the least rate
BODY_BYTES_PER_S_MIN = 500  # on average: a modem from 1985 is faster
CONNECTIONS_MAX = 10_000
OTHER_FILES = 512  # that a daemon opens beside its connections: databases, links, pipes

# Names (Swift API: 256 and 1024; S3: 63 and 1024)
ACCOUNT_NAME_BYTES_MAX = 256
CONTAINER_NAME_BYTES_MAX = 256
OBJECT_NAME_BYTES_MAX = 1024

# Objects
STRIPE_BYTES = 4 * MIB
INLINE_BYTES_MAX = 8 * KIB
OBJECT_BYTES_MAX = 5 * 1024 * GIB  # S3's largest object, 5 TiB
PUT_BYTES_MAX = 5 * GIB + 2 * MIB  # one PUT or part (Swift max_file_size)
MANIFEST_ENTRIES_MAX = 660_000  # bodies, or pieces of them, that one object may be joined from
SUM_BLOCK_BYTES = 4 * KIB  # one checksum for each block of a blob: no less can be read of it
LISTING_LIMIT_MAX = 10_000
MULTIPART_PARTS_MAX = 10_000

# Data plane
FRAME_BYTES_MAX = 16 * MIB
FRAME_HEAD_BYTES_MAX = 4 * MIB
RECORD_META_BYTES_MAX = 12 * MIB  # a manifest of MANIFEST_ENTRIES_MAX must fit
SEGMENT_BYTES = 256 * MIB
GROUP_BYTES_MAX = 16 * MIB  # one group commit
GROUP_RECORDS_MAX = 512
LINEAGE_MAX = 64
LINEAGE_WINDOW_US = 60_000_000
MUTATION_DEADLINE_S = 20.0
READ_DEADLINE_S = 20.0
CEILING_AHEAD_US = (
    4_000_000  # how far ahead of the clock promises are covered by one synced ceiling
)

assert INLINE_BYTES_MAX < STRIPE_BYTES <= OBJECT_BYTES_MAX
assert STRIPE_BYTES + MIB < FRAME_BYTES_MAX
assert RECORD_META_BYTES_MAX + INLINE_BYTES_MAX < FRAME_BYTES_MAX <= GROUP_BYTES_MAX < SEGMENT_BYTES
assert MANIFEST_ENTRIES_MAX * 18 <= RECORD_META_BYTES_MAX  # packed: little more than their ids
assert MANIFEST_ENTRIES_MAX * 8 * MIB >= OBJECT_BYTES_MAX  # the parts that clients send by default
assert OBJECT_BYTES_MAX <= MULTIPART_PARTS_MAX * PUT_BYTES_MAX
assert MULTIPART_PARTS_MAX <= MANIFEST_ENTRIES_MAX
assert STRIPE_BYTES % SUM_BLOCK_BYTES == 0
assert MUTATION_DEADLINE_S * 1e6 < LINEAGE_WINDOW_US
assert BODY_BUFFER_LOW_BYTES < BODY_BUFFER_HIGH_BYTES
