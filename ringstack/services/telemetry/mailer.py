"""Delivery of e-mail through the operator's SMTP server, with limits for each project."""

from __future__ import annotations

import asyncio
import datetime as dt
import logging
import ssl
from collections import Counter, deque
from typing import NamedTuple

from core.errors import Refused, Unavailable
from core.settings.smtp import DEFAULT_PORTS, SmtpSettings, is_email_address

log = logging.getLogger("ringstack.alarms")

TIMEOUT_S = 20.0
HOUR_US = 3_600_000_000
NOT_CONFIGURED = (
    "this cloud has no mail server. An operator can configure one in the [smtp] table of "
    "ringstack.toml"
)


class Mail(NamedTuple):
    """A plain-text message. `unique_id` forms the Message-ID, so a retry must not change it."""

    recipient: str
    subject: str
    text: str
    unique_id: str
    created_us: int


def check_recipient(settings: SmtpSettings, address: str) -> None:
    """Raise Refused unless a mail server is configured and a project may write to `address`."""
    if not settings.host:
        raise Refused("NoMailServer", NOT_CONFIGURED)
    if not is_email_address(address):
        raise Refused("BadRecipient", "the recipient must be one address, in the form NAME@DOMAIN")
    domains = [domain.lower() for domain in settings.allowed_domains]
    if domains and address.partition("@")[2].lower() not in domains:
        reason = f"this cloud sends e-mail only to {', '.join(domains)} (smtp.allowed_domains)"
        raise Refused("BadRecipient", reason)


async def send(settings: SmtpSettings, mail: Mail) -> None:
    """Submit a message to the SMTP server.

    The message of an error is safe to show to a tenant. Its notes have the details for the
    operator, such as the server's reply.

    Raises:
        Refused: A retry would fail in the same way.
        Unavailable: The server is unreachable, or has reported a temporary failure.
    """
    import aiosmtplib  # Most clouds never send mail.

    try:
        context = await asyncio.to_thread(_tls_context, settings)
    except OSError as error:
        refusal = Refused("BadSettings", "the operator's smtp.ca_file is unreadable or invalid")
        refusal.add_note(f"{settings.ca_file}: {error}")
        raise refusal from None
    try:
        async with asyncio.timeout(TIMEOUT_S):
            await aiosmtplib.send(
                _encode(settings.sender, mail),
                sender=settings.sender,
                recipients=[mail.recipient],
                hostname=settings.host,
                port=settings.port or DEFAULT_PORTS[settings.security],
                username=settings.user or None,
                password=settings.password or None,
                use_tls=settings.security == "tls",
                start_tls=settings.security == "starttls",
                tls_context=context,
            )
    except (aiosmtplib.SMTPException, OSError) as error:
        raise _translate(error) from None


def _tls_context(settings: SmtpSettings) -> ssl.SSLContext | None:
    if settings.security == "none":
        return None
    return ssl.create_default_context(cafile=settings.ca_file or None)


def _encode(sender: str, mail: Mail) -> bytes:
    from email import policy
    from email.message import EmailMessage

    message = EmailMessage(policy.SMTP)
    message["From"], message["To"] = sender, mail.recipient
    # The library decodes RFC 2047 words in a header value, and these could hide a line break.
    subject = "".join(char if char.isprintable() else " " for char in mail.subject)
    message["Subject"] = subject.replace("=?", "= ?")
    message["Date"] = dt.datetime.fromtimestamp(mail.created_us // 1_000_000, dt.UTC)
    message["Message-ID"] = f"<{mail.unique_id}@{sender.partition('@')[2]}>"
    message["Auto-Submitted"] = "auto-generated"  # RFC 3834: prevents out-of-office replies.
    message.set_content(mail.text, cte="quoted-printable")
    return message.as_bytes()


def _translate(error: Exception) -> Refused | Unavailable:
    import aiosmtplib

    detail, is_permanent = str(error) or "timed out", True
    if isinstance(error, aiosmtplib.SMTPRecipientsRefused):
        code = error.recipients[0].code
        reason, is_permanent = f"rejected the recipient (SMTP {code})", code >= 500
    elif isinstance(error, aiosmtplib.SMTPAuthenticationError):
        # The reply is omitted, because a server may quote the credentials.
        reason, is_permanent = f"rejected the cloud's login (SMTP {error.code})", error.code >= 500
        detail = "check smtp.user and smtp.password"
    elif isinstance(error, aiosmtplib.SMTPResponseException):
        reason, is_permanent = f"rejected the message (SMTP {error.code})", error.code >= 500
    elif any(isinstance(cause, ssl.SSLCertVerificationError) for cause in (error, error.__cause__)):
        reason, detail = "has an untrusted certificate", f"{detail}; check smtp.ca_file"
    elif isinstance(error, OSError):
        reason, is_permanent = "is unreachable", False
    else:
        reason = "does not support the configured encryption or login"
    failure = (Refused if is_permanent else Unavailable)("NotSent", f"the mail server {reason}")
    failure.add_note(detail[:500])
    return failure


class _Attempt(NamedTuple):
    time_us: int
    mailbox: str
    topic: str


class Mailer:
    """Sender of the projects' messages. Each API process counts the last hour in its memory."""

    def __init__(self, settings: SmtpSettings | None = None) -> None:
        self.settings = settings or SmtpSettings()
        self._attempts: dict[str, deque[_Attempt]] = {}  # By project, oldest first.

    def _recent(self, project_id: str, now_us: int) -> deque[_Attempt]:
        attempts = self._attempts.setdefault(project_id, deque())
        while attempts and abs(now_us - attempts[0].time_us) >= HOUR_US:
            attempts.popleft()
        return attempts

    def has_sent(self, project_id: str, topic: str, now_us: int) -> bool:
        """Return True if the project has sent a message on `topic` within the last hour."""
        return any(attempt.topic == topic for attempt in self._recent(project_id, now_us))

    async def send(self, project_id: str, topic: str, mail: Mail, now_us: int) -> None:
        """Send a project's message. A rejected message counts towards the limits too.

        Raises:
            Refused: The recipient is not allowed, a limit is reached, or the server has rejected
                the message.
            Unavailable: The caller should retry.
        """
        check_recipient(self.settings, mail.recipient)
        name, _, domain = mail.recipient.lower().partition("@")
        attempt = _Attempt(now_us, f"{name.partition('+')[0]}@{domain}", topic)
        attempts = self._recent(project_id, now_us)
        counts = Counter(earlier.mailbox for earlier in attempts)
        if len(attempts) >= (limit := self.settings.project_messages_per_hour):
            reason = f"the project has reached its limit of {limit} e-mails per hour"
            raise Refused("TooMany", f"{reason} (smtp.project_messages_per_hour)")
        if counts[attempt.mailbox] >= (limit := self.settings.recipient_messages_per_hour):
            reason = (
                f"the project has reached its limit of {limit} e-mails per hour to this address"
            )
            raise Refused("TooMany", f"{reason} (smtp.recipient_messages_per_hour)")
        attempts.append(attempt)
        try:
            await send(self.settings, mail)
        except (Refused, Unavailable) as error:
            log.warning("e-mail not sent: %s: %s", error.message, "; ".join(error.__notes__))
            if isinstance(error, Unavailable) and attempt in attempts:
                attempts.remove(attempt)
            raise
