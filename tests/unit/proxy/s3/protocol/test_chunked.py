"""Tests of the aws-chunked decoder: AWS examples, truncation and tampering."""

from __future__ import annotations

import pytest

from core.aws.sigv4 import signing_key
from proxy.s3.protocol import chunked
from proxy.s3.protocol.chunked import Decoder, SignatureChain
from proxy.s3.protocol.errors import S3Error

KEY = signing_key("wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", "20130524", "us-east-1", "s3")
STAMP, SCOPE = "20130524T000000Z", "20130524/us-east-1/s3/aws4_request"
PLAIN = b"a" * 66_560
CHUNKS = (
    b"10000;chunk-signature=ad80c730a21e5b8d04586a2213dd63b9a0e99e0e2307b0ade35a65485a288648\r\n",
    b"a" * 65_536 + b"\r\n",
    b"400;chunk-signature=0055627c9e194cb4542bae2aa5492e3c1575bbb81b612b7d234b86a503ef5497\r\n",
    b"a" * 1024 + b"\r\n",
    b"0;chunk-signature=b6c6ea8a5354eaf15b3cb7646744f4275b71ea724fed81ceb9323e279d449df9\r\n",
    b"\r\n",
)
TRAILER_CHUNKS = (
    b"10000;chunk-signature=b474d8862b1487a5145d686f57f013e54db672cee1c953b3010fb58501ef5aa2\r\n",
    b"a" * 65_536 + b"\r\n",
    b"400;chunk-signature=1c1344b170168f8e65b41376b44b20fe354e373826ccbbe2c1d40a8cae51e5c7\r\n",
    b"a" * 1024 + b"\r\n",
    b"0;chunk-signature=2ca2aba2005185cf7159c6277faf83795951dd77a3a99e6e65d5c9f85863f992\r\n",
    b"x-amz-checksum-crc32c:sOO8/Q==\r\n",
    b"x-amz-trailer-signature:d81f82fc3505edab99d459891051a732e8730629a2e4a59689829ca17fe2e435\r\n",
    b"\r\n",
)
SEED = "4f232c4386841ef735655705268965c44a0e4690baa4adea153f7db9fa80a0a9"
TRAILER_SEED = "106e2a8a18243abcf37539882f36619c00e2dfc72633413f02d3b74544bfeb8e"
UNSIGNED_BODY = b"5\r\nhello\r\n6\r\n world\r\n0\r\nx-amz-checksum-crc32:DUoRhQ==\r\n\r\n"
CRC32 = frozenset({"x-amz-checksum-crc32"})


def signed_decoder(length=66_560) -> Decoder:
    chain = SignatureChain(KEY, STAMP, SCOPE, SEED)
    return Decoder(chunked.SIGNED, length, chain=chain, declared_trailers=frozenset())


def signed_trailer_decoder(declared_trailers=frozenset({"x-amz-checksum-crc32c"})) -> Decoder:
    chain = SignatureChain(KEY, STAMP, SCOPE, TRAILER_SEED)
    return Decoder(chunked.SIGNED_TRAILER, 66_560, chain=chain, declared_trailers=declared_trailers)


def unsigned_decoder(length=11, declared_trailers=CRC32) -> Decoder:
    return Decoder(
        chunked.UNSIGNED_TRAILER, length, chain=None, declared_trailers=declared_trailers
    )


def decode(decoder: Decoder, *bodies: bytes) -> bytes:
    pieces = []
    for body in bodies:
        pieces += decoder.feed(body)
    decoder.finish()
    return b"".join(pieces)


def error_code(decoder: Decoder, *bodies: bytes) -> str:
    with pytest.raises(S3Error) as caught:
        decode(decoder, *bodies)
    return caught.value.code


def test_amazons_signed_example_decodes():
    """The chunk signatures are those printed in the S3 API reference."""
    assert decode(signed_decoder(), b"".join(CHUNKS)) == PLAIN


def test_amazons_trailer_example_decodes():
    """The trailer signature is verified and the trailer is returned to the caller."""
    decoder = signed_trailer_decoder()
    assert decode(decoder, b"".join(TRAILER_CHUNKS)) == PLAIN
    assert decoder.trailers == {"x-amz-checksum-crc32c": "sOO8/Q=="}


@pytest.mark.parametrize("size", [1, 2, 3, 7, 64, 1000])
def test_decoding_is_independent_of_input_piece_size(size):
    body = b"".join(TRAILER_CHUNKS)
    pieces = [body[at : at + size] for at in range(0, len(body), size)]
    assert decode(signed_trailer_decoder(), *pieces) == PLAIN


def test_a_body_cut_at_any_byte_is_incomplete():
    """CVE-2026-49017: a body truncated at any byte must end the request."""
    # Only the final empty line may be missing.
    for cut in set(range(len(UNSIGNED_BODY))) - {len(UNSIGNED_BODY) - 2}:
        assert error_code(unsigned_decoder(), UNSIGNED_BODY[:cut]) == "IncompleteBody"
    assert decode(unsigned_decoder(), UNSIGNED_BODY) == b"hello world"


def test_a_signed_body_cut_around_any_line_is_incomplete():
    """The cuts cover the chunk headers, the trailer and a sample of the data."""
    body = b"".join(TRAILER_CHUNKS)
    cuts = {cut for cut in range(len(body)) if not 200 < cut < 65_000 and cut % 3 == 0}
    cuts |= set(range(len(body) - 200, len(body)))
    for cut in cuts - {len(body) - 2}:  # Only the final empty line may be missing.
        assert error_code(signed_trailer_decoder(), body[:cut]) == "IncompleteBody"


def test_the_final_empty_line_is_optional():
    """The body is complete once the last chunk and every announced trailer have arrived."""
    assert decode(unsigned_decoder(), UNSIGNED_BODY[:-2]) == b"hello world"
    assert decode(unsigned_decoder(4, frozenset()), b"4\r\ntext\r\n0\r\n") == b"text"
    assert decode(signed_decoder(), *CHUNKS[:-1]) == PLAIN
    assert decode(signed_trailer_decoder(), *TRAILER_CHUNKS[:-1]) == PLAIN
    forged = TRAILER_CHUNKS[-2].replace(b":d8", b":00")
    assert (
        error_code(signed_trailer_decoder(), *TRAILER_CHUNKS[:-2], forged)
        == "SignatureDoesNotMatch"
    )


@pytest.mark.parametrize("at", [0, 2, 4])
def test_wrong_chunk_signature_is_rejected(at):
    """The signature of the final, empty chunk is verified too."""
    chunks = list(CHUNKS)
    chunks[at] = chunks[at].replace(b"=", b"=0", 1)
    assert error_code(signed_decoder(), *chunks) == "SignatureDoesNotMatch"


def test_modified_chunk_data_is_rejected():
    chunks = list(CHUNKS)
    chunks[3] = b"b" + chunks[3][1:]
    assert error_code(signed_decoder(), *chunks) == "SignatureDoesNotMatch"


def test_chunks_cannot_be_swapped_dropped_or_repeated():
    """Each chunk signature is chained to the previous one."""
    first, second, end = CHUNKS[:2], CHUNKS[2:4], CHUNKS[4:]
    assert error_code(signed_decoder(), *second, *first, *end) == "SignatureDoesNotMatch"
    assert error_code(signed_decoder(1024), *second, *end) == "SignatureDoesNotMatch"
    assert error_code(signed_decoder(), *first, *end) == "SignatureDoesNotMatch"


def test_signed_mode_rejects_unsigned_chunk():
    assert error_code(signed_decoder(5), b"5\r\nhello\r\n0\r\n\r\n") == "InvalidRequest"


@pytest.mark.parametrize(
    ("trailer", "code"),
    [
        (b"x-amz-trailer-signature:" + b"0" * 64 + b"\r\n", "SignatureDoesNotMatch"),
        (b"", "SignatureDoesNotMatch"),
    ],
)
def test_a_trailer_must_be_signed(trailer, code):
    """A wrong signature and a missing signature are both rejected."""
    assert error_code(signed_trailer_decoder(), *TRAILER_CHUNKS[:6], trailer, b"\r\n") == code


def test_modified_trailer_is_rejected():
    """The trailer signature covers the trailer's value."""
    chunks = list(TRAILER_CHUNKS)
    chunks[5] = b"x-amz-checksum-crc32c:AAAAAA==\r\n"
    assert error_code(signed_trailer_decoder(), *chunks) == "SignatureDoesNotMatch"


@pytest.mark.parametrize(
    "tail",
    [
        b"\r\n",
        b"x-amz-checksum-sha1:AAAA\r\n\r\n",
        b"x-amz-checksum-crc32:a\r\nx-amz-checksum-crc32:b\r\n\r\n",
        b"x-amz-checksum-crc32:a\r\nx-amz-meta-a:b\r\n\r\n",
        b"x-amz-checksum-crc32\r\n\r\n",
        b":x\r\n\r\n",
        b"x-amz-checksum-crc32:\xff\r\n\r\n",
        b"x-amz-checksum-crc32:a\r\nx-amz-trailer-signature:b\r\n\r\n",
        b"".join(b"x-%d:y\r\n" % n for n in range(40)) + b"\r\n",
    ],
)
def test_trailer_must_match_the_announced_names(tail):
    """Missing, different, repeated, extra and malformed trailers are rejected."""
    assert (
        error_code(unsigned_decoder(), b"b\r\nhello world\r\n0\r\n" + tail)
        == "MalformedTrailerError"
    )


@pytest.mark.parametrize(
    "body",
    [
        b"\r\n",
        b"g\r\n",
        b"-5\r\nhello",
        b"0x5\r\nhello",
        b"+5\r\nhello",
        b" 5\r\nhello",
        b"5 \r\nhello",
        b"5\nhello\n",
        b"5\r\nhelloX\r\n0\r\n\r\n",
        b"5\r\nhello\n0\r\n\r\n",
        b"0" * 17 + b"\r\n",
        b"5;" + b"x" * 5000,
    ],
)
def test_malformed_framing_is_rejected(body):
    """Sizes must be plain hexadecimal, and lines must be short and end in CRLF."""
    assert error_code(unsigned_decoder(), body) == "InvalidRequest"


def test_decoded_length_mismatch_is_incomplete_body():
    """Chunk sizes are checked against x-amz-decoded-content-length before any data."""
    assert error_code(unsigned_decoder(10), UNSIGNED_BODY) == "IncompleteBody"
    assert error_code(unsigned_decoder(12), UNSIGNED_BODY) == "IncompleteBody"
    assert error_code(unsigned_decoder(11), b"ffffffffffffffff\r\n") == "IncompleteBody"


def test_extra_empty_line_after_unsigned_trailer_is_accepted():
    """The minio-go 7.0.90 client ends its bodies this way. Every split is tested."""
    body = UNSIGNED_BODY.removesuffix(b"\r\n\r\n") + b"\n\r\n\r\n"
    for cut in range(len(body)):
        decoder = unsigned_decoder()
        assert decode(decoder, body[:cut], body[cut:]) == b"hello world"
        assert decoder.trailers == {"x-amz-checksum-crc32": "DUoRhQ=="}
    assert error_code(unsigned_decoder(), body + b"\r\n") == "IncompleteBody"


def test_bytes_after_the_end_are_rejected():
    assert error_code(unsigned_decoder(), UNSIGNED_BODY + b"x") == "IncompleteBody"


def test_an_empty_body_is_one_empty_chunk():
    """An empty body still carries its trailer."""
    empty = b"0\r\nx-amz-checksum-crc32:AAAAAA==\r\n\r\n"
    assert decode(unsigned_decoder(0), empty) == b""


@pytest.mark.parametrize("value", [b"", b"x", b"-1", b"1.0", b"9" * 30])
def test_malformed_decoded_length_is_rejected(value):
    """The header must be a plain byte count. A missing header gives 411."""
    with pytest.raises(S3Error):
        chunked.decoded_length(value)
    with pytest.raises(S3Error) as caught:
        chunked.decoded_length(None)
    assert caught.value.status == 411
