"""The `[smtp]` table of `ringstack.toml`. Pure."""

from __future__ import annotations

import re
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

DEFAULT_PORTS = {"starttls": 587, "tls": 465, "none": 25}
ADDRESS_CHARS_MAX = 254  # RFC 5321, section 4.5.3.1.
_DOMAIN = r"[A-Za-z0-9][A-Za-z0-9-]{0,62}(\.[A-Za-z0-9][A-Za-z0-9-]{0,62})*"
# `%` and `!` are excluded, because some mail servers read them as a route to another domain.
_ADDRESS = re.compile(rf"[A-Za-z0-9_][A-Za-z0-9_+'-]*(\.[A-Za-z0-9_+'-]+)*@{_DOMAIN}")


def is_email_address(text: str) -> bool:
    """Return True for one plain ASCII address, without a display name, quotes or comments."""
    return len(text) <= ADDRESS_CHARS_MAX and _ADDRESS.fullmatch(text) is not None


class SmtpSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The mail server that delivers alarm notifications."""

    host: Annotated[
        str,
        Meta(
            pattern=r"^[A-Za-z0-9.:_-]{0,255}\Z",
            description="Host name or IP address of the SMTP server. Empty disables e-mail.",
        ),
    ] = ""
    port: Annotated[
        int,
        Meta(
            ge=0,
            le=65_535,
            description="Port of the server. 0 means 587 for `starttls`, 465 for `tls` and 25 for "
            "`none`.",
        ),
    ] = 0
    security: Annotated[
        Literal["starttls", "tls", "none"],
        Meta(
            description="`starttls`, `tls` (implicit TLS), or `none` for a local relay. With TLS, "
            "the server's certificate is always verified."
        ),
    ] = "starttls"
    ca_file: Annotated[
        str,
        Meta(
            pattern=r"^(/.*)?$",
            description="Absolute path of a PEM file with the CA certificates to trust. Empty "
            "means those of the system.",
        ),
    ] = ""
    user: Annotated[str, Meta(description="User name, if the server requires a login.")] = ""
    password: Annotated[str, Meta(description="Password of `user`.", extra={"secret": True})] = ""
    sender: Annotated[
        str, Meta(description="The sender's address, such as `alarms@example.org`.")
    ] = ""
    allowed_domains: Annotated[
        tuple[str, ...],
        Meta(
            description="The only domains that recipients may have, without their subdomains. "
            "Empty allows every domain."
        ),
    ] = ()
    project_messages_per_hour: Annotated[
        int, Meta(ge=1, le=100_000, description="Messages that one project may send per hour.")
    ] = 100
    recipient_messages_per_hour: Annotated[
        int,
        Meta(
            ge=1,
            le=100_000,
            description="Messages that one project may send to one address per hour.",
        ),
    ] = 30

    def __post_init__(self) -> None:
        if (self.host or self.sender) and not is_email_address(self.sender):
            raise ValueError("host requires a sender, in the form NAME@DOMAIN")
        if self.host and bool(self.user) != bool(self.password):
            raise ValueError("user and password must be set together")
        if self.security == "none" and (self.password or self.ca_file):
            raise ValueError("password and ca_file require TLS: set security to starttls or tls")
        if not all(re.fullmatch(_DOMAIN, domain) for domain in self.allowed_domains):
            raise ValueError("allowed_domains must contain domain names, such as example.org")
