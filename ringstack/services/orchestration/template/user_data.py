"""Builders of first-boot user data in the formats that cloud-init accepts. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from email import message_from_string
from email.mime.multipart import MIMEMultipart
from email.mime.text import MIMEText
from typing import Any, NamedTuple

import yaml

MULTIPART_PREFIXES = ("Content-Type:", "MIME-Version:")
BOUNDARY = "=" * 15 + "ringstack"
# The first location that cfn-init checks.
CFN_INIT_DATA = "/var/lib/heat-cfntools/cfn-init-data"


class Part(NamedTuple):
    """One part of a multipart message. An empty `subtype` is detected from the text."""

    text: str
    subtype: str = ""
    filename: str = ""


def multipart_message(parts: Iterable[Part], boundary: str = BOUNDARY) -> str:
    """Combine parts into one MIME message, flattening nested multipart messages."""
    message = MIMEMultipart(boundary=boundary)
    for part in parts:
        if part.text.startswith(MULTIPART_PREFIXES):
            for mime_part in message_from_string(part.text).walk():
                if not mime_part.is_multipart():
                    message.attach(mime_part)
            continue
        charset = "us-ascii" if part.text.isascii() else "utf-8"
        mime_part = MIMEText(part.text, part.subtype or subtype(part.text), charset)
        if part.filename:
            mime_part.add_header("Content-Disposition", "attachment", filename=part.filename)
        message.attach(mime_part)
    return message.as_string()


def subtype(text: str) -> str:
    """Return the cloud-init MIME subtype indicated by the first line of `text`."""
    if text.startswith("#cloud-config"):
        return "cloud-config"
    return "x-shellscript" if text.startswith("#!") else "plain"


def as_cloud_config(settings: Mapping[str, Any]) -> str:
    """Format settings as a `#cloud-config` document."""
    return f"#cloud-config\n{yaml.safe_dump(dict(settings))}"


def as_script(text: str, metadata: Mapping[str, Any]) -> str:
    """Build user data in the HEAT_CFNTOOLS format.

    Text whose first line cloud-init recognises is unchanged, and any other text runs as a shell
    script. The resource's metadata is stored where `cfn-init` finds it.
    """
    is_known = text.startswith(("#", *MULTIPART_PREFIXES))
    if text and not is_known:
        text = f"#!/bin/sh\n{text}"
    if not metadata:
        return text
    return with_metadata(text, metadata)


def with_agent(text: str, address: str) -> str:
    """Build user data in the SOFTWARE_CONFIG format.

    It configures the guest agent (`os-collect-config`) to poll `address` for deployments.
    """
    request = {"request": {"metadata_url": address}, "collectors": ["ec2", "request", "local"]}
    return with_metadata(text, {"os-collect-config": request})


def with_metadata(text: str, metadata: Mapping[str, Any]) -> str:
    """Combine `text` with a cloud-config that writes metadata for Heat's tools."""
    file = {"path": CFN_INIT_DATA, "permissions": "0600", "content": json.dumps(dict(metadata))}
    parts = [Part(as_cloud_config({"write_files": [file]}))]
    return multipart_message([*parts, Part(text)] if text else parts)
