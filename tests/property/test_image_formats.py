"""Fuzz tests of the disk image parsers and the Image API's request parsers."""

from __future__ import annotations

import ipaddress
import json
from collections.abc import Callable

from hypothesis import given
from hypothesis import strategies as st

from core.api.fault import Fault
from core.api.query import Query
from core.api.validation import validate
from core.errors import Refused
from core.http.ssrf import check, check_literal, embedded, parse_url
from imaged import listing
from imaged.attributes import split_attributes
from imaged.content import data_runs
from imaged.formats.detect import detect, rejection_reason
from imaged.formats.finding import READ_BYTES_MAX, VIRTUAL_BYTES_MAX, Finding
from imaged.ingest.format_check import READ_COUNT_MAX
from imaged.metadefs.bodies import NamespaceBody
from imaged.patch import MEDIA_TYPES, parse, parse_pointer
from tests.support.images import disk_images

SEEDS = [
    disk_images.qcow2(),
    disk_images.qcow2(backing=b"/etc/passwd"),
    disk_images.qcow2(extension=(0x44415441, b"/etc/passwd")),
    disk_images.vmdk(disk_images.DESCRIPTOR),
    disk_images.DESCRIPTOR.encode(),
    disk_images.vhd_footer(3, offset=512)
    + b"cxsparse".ljust(1024, b"\0")
    + disk_images.vhd_footer(3),
    bytes(4096) + disk_images.vhd_footer(2),
    b"vhdxfile".ljust(192 << 10, b"\0") + b"regi" + bytes(70_000),
    bytes(64) + b"\x7f\x10\xda\xbe" + bytes(600),
    disk_images.iso(64 << 10),
    disk_images.partitioned(4096),
    disk_images.tar("a.ovf"),
    b"LUKS\xba\xbe\0\1".ljust(4096, b"\0"),
]


def result_or_none(action: Callable[[], object], *statuses: int) -> object:
    """Return the result of `action`, or None if it raises a Fault with an allowed status."""
    try:
        return action()
    except Fault as fault:
        status = fault.status
    assert status in statuses
    return None


def detect_within_limits(data: bytes) -> Finding:
    """Run format detection as image screening does, and assert its read limits."""
    parser = detect(len(data))
    try:
        need = next(parser)
        for _ in range(READ_COUNT_MAX):
            assert need.offset >= 0
            assert 0 <= need.length <= READ_BYTES_MAX
            need = parser.send(data[need.offset : need.offset + need.length])
    except StopIteration as done:
        finding: Finding = done.value
        return finding
    raise AssertionError("the parsers ask for ever")


@given(
    st.sampled_from(SEEDS),
    st.lists(st.tuples(st.integers(0, 300_000), st.binary(min_size=1, max_size=16)), max_size=8),
    st.integers(0, 300_000),
)
def test_mangled_image_yields_bounded_finding(
    seed: bytes, edits: list[tuple[int, bytes]], cut: int
) -> None:
    """Edited or truncated images give a plausible size in a bounded number of reads."""
    data = bytearray(seed)
    for offset, piece in edits:
        position = offset % max(1, len(data))
        data[position : position + len(piece)] = piece
    for version in (bytes(data), bytes(data[:cut])):
        finding = detect_within_limits(version)
        size = finding.virtual_size
        assert size is None or 0 <= size <= max(VIRTUAL_BYTES_MAX, len(version))
        for declared in ("raw", "qcow2", "vmdk", None):
            rejection_reason(declared, "bare", finding)


@given(st.binary(max_size=2000))
def test_data_accepted_as_raw_has_no_format_magic(data: bytes) -> None:
    """Otherwise a tool could interpret a raw image as another format."""
    if rejection_reason("raw", "bare", detect_within_limits(data)) is None:
        assert not data.startswith(
            (b"QFI\xfb", b"KDMV", b"COWD", b"vhdxfile", b"conectix", b"QED\0")
        )


@given(st.lists(st.sampled_from([b"\0", b"x"]), max_size=40), st.integers(0, 4096))
def test_data_runs_omit_only_zero_blocks(blocks: list[bytes], tail: int) -> None:
    """The runs, with zeros in between, reproduce the original data."""
    piece = b"".join(block * 4096 for block in blocks) + b"y" * tail
    rebuilt = bytearray(len(piece))
    last = -1
    for offset, length in data_runs(piece):
        assert offset > last
        last = offset + length
        rebuilt[offset:last] = piece[offset:last]
    assert bytes(rebuilt) == piece
    assert sum(length for _, length in data_runs(piece)) == len(piece) - 4096 * blocks.count(b"\0")


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(max_size=20),
    lambda inner: (
        st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=12), inner, max_size=4)
    ),
    max_leaves=20,
)
NAMES = st.sampled_from(
    ["name", "tags", "min_ram", "visibility", "id", "protected", "x", "os_glance_x"]
)


@given(st.sampled_from([*MEDIA_TYPES, "application/json", ""]), JSON)
def test_any_patch_parses_or_is_rejected(kind: str, body: object) -> None:
    """The result is a list of changes, or a 400, 403 or 415 error."""
    changes = result_or_none(lambda: parse(kind, body), 400, 403, 415)
    assert changes is None or isinstance(changes, list)


@given(
    st.lists(
        st.fixed_dictionaries(
            {
                "op": st.sampled_from(["add", "remove", "replace", "move"]),
                "path": st.text(max_size=20),
            },
            optional={"value": JSON},
        ),
        max_size=3,
    )
)
def test_any_patch_operation_parses_or_is_rejected(body: list[dict[str, object]]) -> None:
    """These inputs are closer to valid JSON Patch operations."""
    changes = result_or_none(lambda: parse(MEDIA_TYPES[1], body), 400, 403)
    assert changes is None or all(change.name for change in changes)


@given(
    st.lists(
        st.text(alphabet=st.characters(exclude_categories=["Cs"]), min_size=1),
        min_size=1,
        max_size=3,
    )
)
def test_json_pointer_unescapes_its_parts(parts: list[str]) -> None:
    """`~0` and `~1` encode `~` and `/`."""
    parts = [part.strip() for part in parts]
    if not all(parts):
        return
    pointer = "/" + "/".join(part.replace("~", "~0").replace("/", "~1") for part in parts)
    assert parse_pointer(pointer) == parts


@given(st.dictionaries(NAMES | st.text(max_size=300), JSON, max_size=5))
def test_any_new_image_body_parses_or_is_rejected(body: dict[str, object]) -> None:
    """Every attribute is either a standard attribute or a string property."""
    parsed = result_or_none(lambda: split_attributes(dict(body)), 400, 403)
    if parsed is not None:
        base, properties = parsed
        assert all(isinstance(value, str) for value in properties.values())
        json.dumps([base, properties])


@given(st.text(max_size=200))
def test_any_image_query_parses_or_returns_400(raw: str) -> None:
    for query in (raw, f"sort={raw}", f"created_at={raw}", f"name=in:{raw}", f"limit={raw}"):
        parsed_query = result_or_none(
            lambda query=query: listing.parse_list_query(Query(query)), 400
        )
        assert parsed_query is None or 0 <= parsed_query.page.limit <= listing.DIALECT.limit_max


@given(JSON)
def test_any_namespace_validates_or_returns_400(body: object) -> None:
    result_or_none(lambda: validate(body, NamespaceBody), 400)


@given(st.text(max_size=100), st.sampled_from(["", "http://", "https://", "http://[", "ftp://"]))
def test_any_url_parses_safely_or_is_rejected(text: str, begin: str) -> None:
    """An accepted URL cannot inject extra lines into an HTTP request."""
    try:
        url = parse_url(begin + text)
        check_literal(url, (), ())
    except Refused:
        return
    assert url.scheme in {"http", "https"}
    assert not set("\r\n \t") & set(url.target + url.authority)


@given(st.ip_addresses())
def test_allowed_address_and_embedded_addresses_are_public(
    address: ipaddress.IPv4Address | ipaddress.IPv6Address,
) -> None:
    try:
        check(address, 80, (), ())
    except Refused:
        return
    for candidate in {address, *embedded(address)}:
        assert candidate.is_global
        assert not candidate.is_private
