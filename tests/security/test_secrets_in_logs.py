"""No secret appears in a log, regardless of the request or the failure."""

from __future__ import annotations

import asyncio
import json
import logging
from pathlib import Path

import pytest
import sqlalchemy as sa

from core.http.client import Client
from core.http.message import Request
from core.observability.log import AccessLog, JsonFormatter
from core.observability.redaction import redacted
from core.sql.database import Database
from tests.support.plugins.cost_limit import CostLimit
from tests.support.services.compute_harness import ComputeHarness
from tests.support.virtual_time import World, run

SECRET = "Sesam-0pen_u"
PARAMETERS = (
    *("token", "access_token", "id_token", "refresh_token", "X-Auth-Token", "X-Subject-Token"),
    *("temp_url_sig", "signature", "Signature", "X-Amz-Signature", "X-Amz-Security-Token"),
    *("password", "adminPass", "admin_pass_token", "original_password", "passcode", "auth_key"),
    *("secret", "client_secret", "secret_access_key", "aws_secret_access_key"),
)
PATHS = (
    f"/compute/v2.1/os-console-auth-tokens/{SECRET}",
    f"/compute/console/{SECRET}",
    f"/identity/v2.0/tokens/{SECRET}/endpoints",
    f"/identity/v3/auth/tokens/{SECRET}",
    f"/vnc_lite.html%3Fpath=%253Ftoken%3D{SECRET}",
)


def format_log_line(message: str) -> str:
    try:
        raise ValueError(message)
    except ValueError as caught:
        info = (type(caught), caught, caught.__traceback__)
    return JsonFormatter().format(
        logging.LogRecord("x", logging.ERROR, "f", 1, "failed: %s", (message,), info)
    )


@pytest.mark.parametrize("name", PARAMETERS)
def test_named_secrets_are_redacted(name: str) -> None:
    """This covers queries, encoded queries, JSON and Python reprs. Adjacent values stay."""
    for text in (
        f"GET /x?a=1&{name}={SECRET}&b=2",
        f"/x%3F{name}%3D{SECRET} b=2",
        json.dumps({name: SECRET, "b=2": 1}),
        repr({name: SECRET, "b=2": 1}),
    ):
        line = format_log_line(text)
        assert SECRET not in line, text
        assert line.count("b=2") == 2


@pytest.mark.parametrize("prefix", ["rs1.", "rsr1.", "rsj1.", "rsc1."])
def test_ringstack_tokens_are_redacted_anywhere(prefix: str) -> None:
    """The prefixes are those of login tokens, receipts, join tokens and console tokens."""
    assert redacted(f"no route for /a/{prefix}{SECRET}/b") == f"no route for /a/{prefix}***/b"


def test_auth_headers_and_url_credentials_are_redacted() -> None:
    for text in (
        f"Authorization: Basic {SECRET}",
        f"X-Auth-Key: {SECRET}",
        f"Cookie: token={SECRET}; x={SECRET}",
        f"postgresql+asyncpg://cloud:{SECRET}@db.test/cloud",
        *(  # Headers as bytes, as in a `Request`.
            repr({name: f"Basic {SECRET}".encode()})
            for name in (b"authorization", b"x-auth-token", b"x-auth-key", b"cookie")
        ),
        repr({"Authorization": f"Bearer {SECRET}"}),
    ):
        assert SECRET not in redacted(text), text


def test_ordinary_text_is_not_redacted() -> None:
    for text in (
        "the token keys could not be read again: no such file",
        "/v1/AUTH_1/tokens/january/dt=2026-12-20/part-1.parquet",
        "http://10.0.0.1:8080/v1 cannot be reached",
    ):
        assert redacted(text) == text


def test_access_log_redacts_secrets_in_paths(capfdbinary: pytest.CaptureFixture[bytes]) -> None:
    async def work(_: World) -> None:
        log = AccessLog()
        for path in PATHS:
            log.add("compute", Request("GET", path, "", {}), 200, 1, 5)
        log.flush()

    run(work)
    output = capfdbinary.readouterr().err
    assert len(output.splitlines()) == len(PATHS)
    assert SECRET.encode() not in output


def test_redaction_has_bounded_cost_on_hostile_input(cost: CostLimit) -> None:
    """Redaction time must be linear in the length of a client-supplied path."""
    pieces = ("a", "://", "://:", "token", "token'", "token='\\", "rs1.", "cookie:", "secret    ")
    for piece in pieces:
        with cost.at_most(calls=50_000, cpu_s=2):
            redacted((piece * 100_000)[:100_000] + "=")


def test_console_token_is_redacted_in_logs(tmp_path: Path) -> None:
    """The token has a known prefix, so it is also redacted in Nova's lookup path."""
    harness = ComputeHarness(tmp_path)
    name = harness.boot()["id"]
    body = {"remote_console": {"protocol": "vnc", "type": "novnc"}}
    url = harness.call("POST", f"/servers/{name}/remote-consoles", body).body["remote_console"][
        "url"
    ]
    token = url.rsplit("%3D", 1)[1]
    response = harness.call("GET", f"/os-console-auth-tokens/{token}", who="admin")
    assert response.body["console"]["instance_uuid"] == name
    assert token not in redacted(url)
    assert token not in redacted(f"/anything/{token}")
    harness.close()


def test_sql_errors_do_not_include_parameter_values(tmp_path: Path) -> None:
    """The values can include passwords, keys and user data."""

    async def body() -> None:
        database = Database(f"sqlite:///{tmp_path}/x.db")
        with pytest.raises(sa.exc.SQLAlchemyError) as caught:
            async with database.write() as db:
                await db.execute(sa.text("INSERT INTO nowhere VALUES (:a)"), {"a": SECRET})
        await database.close()
        assert SECRET not in str(caught.value)

    asyncio.run(body())


def test_client_rejects_line_breaks_in_path_and_headers() -> None:

    async def body() -> None:
        client = Client("http://127.0.0.1:9")
        for path, header in (("/a\nX: y", "z"), ("/a\rb", "z"), ("/", "z\nX: y"), ("/", "z\r")):
            with pytest.raises(ValueError, match="line break"):
                await client.call("GET", path, headers={"A": header})

    asyncio.run(body())
