"""The records and states of a multipart upload. Pure.

The upload record is in the `uploads` space, named `<key>NUL<upload id>`. Its attributes hold the
draft of the final object and the state.

Every upload of a part has its own record in the `parts` space, named `<upload id>/<number, 5
digits>/<rank, 4 digits>.<nonce>`. A re-sent part ranks above all records that existed when it
started. It therefore supersedes every part acknowledged by then, regardless of clocks. Concurrent
uploads of a part share a rank, and the ETag selects one at completion.

The state goes from `open` to either `completing` or `aborting`, and then the record is deleted.
`completing` stores the chosen parts and the ID of the single request that composes the object, at
any proxy. Deleting a part record is safe in any state, because the record shows whether its blobs
are shared.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple
from urllib.parse import parse_qsl, urlencode

from core.aws.principal import Principal
from core.http.server import header_text
from proxy.access.ownership import INITIATOR_ATTRIBUTE
from proxy.s3.protocol import checksum
from proxy.s3.protocol.checksum import Algorithm
from proxy.s3.protocol.errors import S3Error
from store.record import Draft, ObjectRecord, ObjectRow

OPEN, COMPLETING, ABORTING = "open", "completing", "aborting"
STATE = "s3:upload-state"
CHOSEN = "s3:upload-parts"
REQUEST = "s3:upload-request"  # The request ID of the composition, in hexadecimal.
# An earlier request may have taken effect, but its outcome is no longer known.
REPEATED = "s3:upload-repeated"
ALGORITHM = "s3:upload-algorithm"
TYPE = "s3:upload-checksum-type"
# On the final object, so that a repeated completion is recognized.
UPLOAD_ID = "s3:upload-id"
INITIATOR_NAME = "s3:upload-initiator-name"
INITIATOR_ARN = "s3:upload-initiator-arn"  # Only for IAM users and roles.
GRANT = "s3:upload-grant"  # See `store.upload_journal`.
# URL-encoded. Also on the final object, for a retried completion.
HEADERS = "s3:upload-headers"
# Headers of CreateMultipartUpload that are condition keys. Parts cannot repeat them.
INHERITED_HEADERS = (
    "x-amz-acl", "x-amz-grant-full-control", "x-amz-grant-read", "x-amz-grant-read-acp",
    "x-amz-grant-write", "x-amz-grant-write-acp", "x-amz-server-side-encryption",
    "x-amz-server-side-encryption-aws-kms-key-id",
    "x-amz-server-side-encryption-customer-algorithm", "x-amz-storage-class",
)  # fmt: skip
ID_DIGITS = 32
PART_BYTES_MIN = 5 * 1024 * 1024
_UPLOAD_ATTRIBUTES = frozenset(
    {
        STATE,
        CHOSEN,
        REQUEST,
        REPEATED,
        ALGORITHM,
        TYPE,
        INITIATOR_ATTRIBUTE,
        INITIATOR_NAME,
        INITIATOR_ARN,
        GRANT,
    }
)
_HEX = frozenset("0123456789abcdef")


class Part(NamedTuple):
    """One uploaded part, as shown in the listing of part records."""

    number: int
    record_name: str
    size: int
    etag: str
    modified_us: int
    checksum: str  # Base64 in the upload's algorithm, or empty.

    @property
    def rank(self) -> int:
        """The position of this record among repeated uploads of the same part number.

        It is higher than the rank of every such record that existed when this part upload started.
        """
        return rank_of(self.record_name)

    @property
    def token(self) -> str:
        """The record name without the upload ID, as stored in the list of chosen parts."""
        return self.record_name.partition("/")[2]


def is_id(upload_id: str) -> bool:
    """Return True if a string has the format of an upload ID."""
    return len(upload_id) == ID_DIGITS and _HEX.issuperset(upload_id)


def upload_name(key: str, upload_id: str) -> str:
    """Return the name of an upload record."""
    return f"{key}\0{upload_id}"


def part_prefix(upload_id: str, number: int) -> str:
    """Return the name prefix of all records for a part number."""
    return f"{upload_id}/{number:05d}/"


def part_name(upload_id: str, number: int, rank: int, nonce: str) -> str:
    """Return the name of a part record."""
    return f"{part_prefix(upload_id, number)}{rank:04d}.{nonce}"


def rank_of(record_name: str) -> int:
    """Return the rank in a part record's name, or -1 for an old-format name without a rank.

    The rank orders repeated uploads of the same part number. The highest rank is the newest.
    """
    rank, dot, _ = record_name.rpartition("/")[2].partition(".")
    return int(rank) if dot else -1


def split_name(name: str) -> tuple[str, str]:
    """Split an upload record's name into key and upload ID."""
    key, _, upload_id = name.rpartition("\0")
    return key, upload_id


def part_of(row: ObjectRow) -> Part:
    """Convert a listing row to a `Part`.

    A part record stores its checksum in the content type field, because listing rows include that
    field.
    """
    assert row.summary is not None
    number = int(row.name.split("/")[1])
    summary = row.summary
    _, _, value = summary.content_type.partition(":")
    return Part(number, row.name, summary.size, summary.etag, summary.modified_us, value)


def current_parts(rows: Sequence[ObjectRow]) -> dict[int, list[Part]]:
    """Return the highest-ranked records for each part number, newest last."""
    result: dict[int, list[Part]] = {}
    for part in map(part_of, rows):
        candidates = result.setdefault(part.number, [])
        if candidates and candidates[0].rank < part.rank:
            candidates.clear()
        if not candidates or candidates[0].rank == part.rank:
            candidates.append(part)
    for candidates in result.values():
        candidates.sort(key=lambda part: part.modified_us)
    return result


def current_parts_with_chosen(
    chosen: Sequence[ObjectRow], rows: Sequence[ObjectRow]
) -> dict[int, list[Part]]:
    """Return the candidate records for each part number, including already chosen ones.

    The records in `chosen`, which an earlier completion selected, come first. The highest-ranked
    records in `rows` follow.
    """
    result = current_parts(rows)
    for part in map(part_of, chosen):
        result[part.number].insert(0, part)
    return result


def part_content_type(algorithm: Algorithm | None, value: str) -> str:
    """Return the content type that stores a part's checksum."""
    return "" if algorithm is None else f"{algorithm.name}:{value}"


def algorithm_of(attributes: Mapping[str, str]) -> Algorithm | None:
    """Return an upload's checksum algorithm, if any."""
    name = attributes.get(ALGORITHM)
    return None if name is None else checksum.ALGORITHMS[name]


def origin_attributes(principal: Principal, headers: Mapping[bytes, bytes]) -> dict[str, str]:
    """Return the attributes that record a new upload's initiator and condition headers."""
    attributes = {}
    if principal.account:
        attributes = {INITIATOR_ATTRIBUTE: principal.account, INITIATOR_NAME: principal.user}
        if principal.policies is not None:
            attributes[INITIATOR_ARN] = principal.arns[-1]
    inherited = {
        name: header_text(headers[name.encode()])
        for name in INHERITED_HEADERS
        if name.encode() in headers
    }
    if inherited:
        attributes[HEADERS] = urlencode(inherited)
    return attributes


def initial_headers(attributes: Mapping[str, str]) -> dict[str, str]:
    """Return the `INHERITED_HEADERS` of the create request, by lower-case name."""
    return dict(parse_qsl(attributes.get(HEADERS, ""), keep_blank_values=True))


def state_of(record: ObjectRecord) -> str:
    """Return the state of an upload."""
    return record.attributes.get(STATE, OPEN)


def final_attributes(record: ObjectRecord, upload_id: str) -> dict[str, str]:
    """Return the final object's attributes, without its checksum."""
    object_attributes = {
        key: value for key, value in record.attributes.items() if key not in _UPLOAD_ATTRIBUTES
    }
    return {**object_attributes, UPLOAD_ID: upload_id}


class Completion(NamedTuple):
    """The chosen parts and the request ID that a completion stores in the upload record.

    `repeated` is True if an earlier completion request may have taken effect, but its outcome is no
    longer known.
    """

    chosen: str  # Comma-separated tokens of the parts.
    request: str
    repeated: bool = False


def completing_draft(record: ObjectRecord, completion: Completion, instead_of: str = "") -> Draft:
    """Return a draft of the upload record in the state `completing`.

    If the record already holds a completion with the same parts, that completion is preserved. If
    its request ID is `instead_of`, `completion` replaces it regardless of the parts.

    Raises:
        S3Error: NoSuchUpload if the upload is being aborted, or OperationAborted if another
            completion has chosen different parts.
    """
    existing_request = record.attributes.get(REQUEST, "")
    if state_of(record) == ABORTING:
        raise S3Error("NoSuchUpload")
    if existing_request in {"", instead_of}:
        change = {STATE: COMPLETING, CHOSEN: completion.chosen, REQUEST: completion.request}
        return _draft(record, change | ({REPEATED: "true"} if completion.repeated else {}))
    if record.attributes.get(CHOSEN) != completion.chosen:
        raise S3Error(
            "OperationAborted",
            "The upload is already being completed with a different list of parts.",
        )
    return _draft(record, {})


def aborting_draft(record: ObjectRecord) -> Draft:
    """Return a draft of the upload record with its state set to `aborting`.

    An upload in the state `completing` retains that state and its chosen parts.
    """
    if state_of(record) == COMPLETING:
        return _draft(record, {})
    return _draft(record, {STATE: ABORTING})


def _draft(record: ObjectRecord, change: Mapping[str, str]) -> Draft:
    return Draft(record.content_type, {**record.attributes, **change}, etag=record.etag)


def chosen_names(record: ObjectRecord, upload_id: str) -> frozenset[str]:
    """Return the names of the part records whose blobs the final object may use."""
    chosen = record.attributes.get(CHOSEN, "")
    return frozenset(f"{upload_id}/{token}" for token in chosen.split(",") if token)
