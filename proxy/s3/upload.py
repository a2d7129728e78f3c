"""The records of a multipart upload: what is kept where, and in which state. Pure.

Space `uploads`, name `<key>NUL<upload id>`: the draft of the final object in its attributes, plus the
state. Space `parts`, name `<upload id>/<number, 5 digits>/<rank, 4 digits>.<nonce>`: one record for every upload of a
part. A part sent again gets a record of its own, ranked above all that were there when it began: so it supersedes
whatever had been answered by then, whatever clocks say. Those that were sent at the same time have one rank; any of
them may be completed, and which one is meant is told by the ETag.

    open -> completing -> (gone)      open -> aborting -> (gone)

`completing` carries the chosen part records and the id of the one request that makes the object of them, whoever
carries it out. Who deletes a part record need not know of that: the record itself says whether others name its blobs.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple
from urllib.parse import parse_qsl, urlencode

from core.http.server import header_text
from proxy.access.ownership import INITIATOR_ATTRIBUTE
from proxy.access.principal import Principal
from proxy.s3 import checksum
from proxy.s3.checksum import Algorithm
from proxy.s3.errors import S3Error
from store.record import Draft, ObjectRecord, ObjectRow

OPEN, COMPLETING, ABORTING = "open", "completing", "aborting"
STATE = "s3:upload-state"
CHOSEN = "s3:upload-parts"
REQUEST = "s3:upload-request"  # hex; of the composition
REPEATED = "s3:upload-repeated"  # an earlier request may have taken effect, nobody knows any more
ALGORITHM = "s3:upload-algorithm"
TYPE = "s3:upload-checksum-type"
UPLOAD_ID = "s3:upload-id"  # on the final object, so that a repeated completion is recognised
INITIATOR_NAME = "s3:upload-initiator-name"
INITIATOR_ARN = "s3:upload-initiator-arn"  # only for users and roles of IAM
HEADERS = "s3:upload-headers"  # URL-encoded; also on the final object, for a retried completion
# Headers of CreateMultipartUpload that are condition keys. Parts cannot repeat them.
INHERITED_HEADERS = (
    "x-amz-acl", "x-amz-grant-full-control", "x-amz-grant-read", "x-amz-grant-read-acp",
    "x-amz-grant-write", "x-amz-grant-write-acp", "x-amz-server-side-encryption",
    "x-amz-server-side-encryption-aws-kms-key-id",
    "x-amz-server-side-encryption-customer-algorithm", "x-amz-storage-class",
)  # fmt: skip
ID_DIGITS = 32
PART_BYTES_MIN = 5 * 1024 * 1024
_OWN = frozenset(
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
    }
)
_HEX = frozenset("0123456789abcdef")


class Part(NamedTuple):
    """One uploaded part as the listing of its records shows it."""

    number: int
    record_name: str
    size: int
    etag: str
    modified_us: int
    checksum: str  # base64 in the upload's algorithm, or empty

    @property
    def rank(self) -> int:
        """Higher than that of every part of this number that was there when it began to come."""
        return rank_of(self.record_name)

    @property
    def token(self) -> str:
        """Number and nonce, as the choice of parts is kept."""
        return self.record_name.partition("/")[2]


def is_id(upload_id: str) -> bool:
    """The form of our upload ids."""
    return len(upload_id) == ID_DIGITS and _HEX.issuperset(upload_id)


def upload_name(key: str, upload_id: str) -> str:
    """Name of an upload record."""
    return f"{key}\0{upload_id}"


def part_prefix(upload_id: str, number: int) -> str:
    """What the names of all records of a part number begin with."""
    return f"{upload_id}/{number:05d}/"


def part_name(upload_id: str, number: int, rank: int, nonce: str) -> str:
    """Name of a part record."""
    return f"{part_prefix(upload_id, number)}{rank:04d}.{nonce}"


def rank_of(record_name: str) -> int:
    """The rank in a part record's name; those of before there were ranks are below all others."""
    rank, dot, _ = record_name.rpartition("/")[2].partition(".")
    return int(rank) if dot else -1


def split_name(name: str) -> tuple[str, str]:
    """Key and upload id of an upload record's name."""
    key, _, upload_id = name.rpartition("\0")
    return key, upload_id


def part_of(row: ObjectRow) -> Part:
    """A row of the part listing. The checksum travels in the content type, which listings show."""
    assert row.summary is not None
    number = int(row.name.split("/")[1])
    summary = row.summary
    _, _, value = summary.content_type.partition(":")
    return Part(number, row.name, summary.size, summary.etag, summary.modified_us, value)


def current(rows: Sequence[ObjectRow]) -> dict[int, list[Part]]:
    """By part number, in order: the records of the highest rank, the youngest last."""
    result: dict[int, list[Part]] = {}
    for part in map(part_of, rows):
        known = result.setdefault(part.number, [])
        if known and known[0].rank < part.rank:
            known.clear()
        if not known or known[0].rank == part.rank:
            known.append(part)
    for known in result.values():
        known.sort(key=lambda part: part.modified_us)
    return result


def current_or(chosen: Sequence[ObjectRow], rows: Sequence[ObjectRow]) -> dict[int, list[Part]]:
    """The same, but what a completion has chosen comes first."""
    result = current(rows)
    for part in map(part_of, chosen):
        result[part.number].insert(0, part)
    return result


def part_type(algorithm: Algorithm | None, value: str) -> str:
    """Content type of a part record."""
    return "" if algorithm is None else f"{algorithm.name}:{value}"


def algorithm_of(attributes: Mapping[str, str]) -> Algorithm | None:
    """The checksum algorithm of an upload."""
    name = attributes.get(ALGORITHM)
    return None if name is None else checksum.ALGORITHMS[name]


def origin_attributes(principal: Principal, headers: Mapping[bytes, bytes]) -> dict[str, str]:
    """Return the attributes that record the initiator and the condition headers of a new upload."""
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
    """Return the `INHERITED_HEADERS` that the upload was created with, by lower-case name."""
    return dict(parse_qsl(attributes.get(HEADERS, ""), keep_blank_values=True))


def state_of(record: ObjectRecord) -> str:
    """The state of an upload."""
    return record.attributes.get(STATE, OPEN)


def final_attributes(record: ObjectRecord, upload_id: str) -> dict[str, str]:
    """Attributes of the final object, without its checksum."""
    kept = {key: value for key, value in record.attributes.items() if key not in _OWN}
    return {**kept, UPLOAD_ID: upload_id}


class Completion(NamedTuple):
    """What an upload record says from then on. `repeated`: see REPEATED."""

    chosen: str  # tokens of the parts
    request: str
    repeated: bool = False


def completing(record: ObjectRecord, wanted: Completion, instead_of: str = "") -> Draft:
    """Enter `completing`, or stay in it under the request that is there.

    `instead_of`: one that is given up. Raises NoSuchUpload, OperationAborted.
    """
    known = record.attributes.get(REQUEST, "")
    if state_of(record) == ABORTING:
        raise S3Error("NoSuchUpload")
    if known in {"", instead_of}:
        change = {STATE: COMPLETING, CHOSEN: wanted.chosen, REQUEST: wanted.request}
        return _draft(record, change | ({REPEATED: "true"} if wanted.repeated else {}))
    if record.attributes.get(CHOSEN) != wanted.chosen:
        raise S3Error(
            "OperationAborted", "The upload is being completed with another list of parts."
        )
    return _draft(record, {})


def aborting(record: ObjectRecord) -> Draft:
    """Enter `aborting`, unless a completion has begun: its choice stays on record."""
    if state_of(record) == COMPLETING:
        return _draft(record, {})
    return _draft(record, {STATE: ABORTING})


def _draft(record: ObjectRecord, change: Mapping[str, str]) -> Draft:
    return Draft(record.content_type, {**record.attributes, **change}, etag=record.etag)


def chosen_names(record: ObjectRecord, upload_id: str) -> frozenset[str]:
    """Part records whose blobs the final object may name."""
    chosen = record.attributes.get(CHOSEN, "")
    return frozenset(f"{upload_id}/{token}" for token in chosen.split(",") if token)
