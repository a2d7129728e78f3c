"""A real SMTP server in the test's loop, which requires TLS and a login."""

from __future__ import annotations

import asyncio
import datetime as dt
import email
import email.policy
import ssl
from pathlib import Path
from typing import Any, Literal

from aiosmtpd.smtp import SMTP, AuthResult

from core.settings.smtp import SmtpSettings
from ringstack.machine.self_signed import ensure_certificate

USER, PASSWORD = "alarms", "planted-mail-password"


class SmtpServer:
    """A server that records the envelope's recipients and the message in `received`.

    It answers each recipient with the next of `replies`, or accepts it when none is left.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        directory: Path,
        security: Literal["starttls", "tls"] = "starttls",
    ) -> None:
        self.received: list[tuple[list[str], Any]] = []
        self.replies: list[str] = []
        self.logins = 0
        certificate, key = directory / "smtp.crt", directory / "smtp.key"
        ensure_certificate(certificate, key, ["127.0.0.1"], dt.datetime.now(dt.UTC))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, key)
        starttls = security == "starttls"

        def protocol() -> SMTP:
            return SMTP(
                self,
                hostname="mail.test",
                tls_context=context if starttls else None,
                require_starttls=starttls,
                auth_require_tls=starttls,  # aiosmtpd does not detect implicit TLS.
                authenticator=self._authenticate,
                loop=loop,
            )

        listening = loop.create_server(protocol, "127.0.0.1", 0, ssl=None if starttls else context)
        self._loop, self._server = loop, loop.run_until_complete(listening)
        port = self._server.sockets[0].getsockname()[1]
        self.settings = SmtpSettings(
            "127.0.0.1", port, security, str(certificate), USER, PASSWORD, "alarms@cloud.test"
        )

    def _authenticate(self, *arguments: Any) -> AuthResult:
        self.logins += 1
        is_valid = tuple(arguments[-1]) == (USER.encode(), PASSWORD.encode())
        return AuthResult(success=is_valid, handled=False)

    async def handle_RCPT(self, _: SMTP, session: Any, envelope: Any, address: str, __: Any) -> str:
        """Accept a recipient from a client that has logged in."""
        if not session.authenticated:
            return "530 Authentication required"
        if self.replies:
            return self.replies.pop(0)
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, _: SMTP, __: Any, envelope: Any) -> str:
        """Record a message."""
        message = email.message_from_bytes(envelope.content, policy=email.policy.default)
        self.received.append((envelope.rcpt_tos, message))
        return "250 OK"

    def close(self) -> None:
        """Stop the server."""
        self._server.close()
        self._loop.run_until_complete(self._server.wait_closed())
