"""What guests are given at their first start, in the forms that cloud-init knows. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from email import message_from_string
from email.mime.multipart import MIMEMultipart
from email.mime.text import MIMEText
from typing import Any, NamedTuple

import yaml

SEVERAL = ("Content-Type:", "MIME-Version:")
BOUNDARY = "=" * 15 + "ringstack"
CFN_INIT_DATA = "/var/lib/heat-cfntools/cfn-init-data"  # where cfn-init looks first


class Part(NamedTuple):
    """One text among several. `subtype` is found out when it is empty."""

    text: str
    subtype: str = ""
    filename: str = ""


def joined(parts: Iterable[Part], boundary: str = BOUNDARY) -> str:
    """Several texts in one; those that are several themselves are taken apart."""
    message = MIMEMultipart(boundary=boundary)
    for part in parts:
        if part.text.startswith(SEVERAL):
            for one in message_from_string(part.text).walk():
                if not one.is_multipart():
                    message.attach(one)
            continue
        charset = "us-ascii" if part.text.isascii() else "utf-8"
        one = MIMEText(part.text, part.subtype or subtype(part.text), charset)
        if part.filename:
            one.add_header("Content-Disposition", "attachment", filename=part.filename)
        message.attach(one)
    return message.as_string()


def subtype(text: str) -> str:
    """What cloud-init is to do with a text, by its first line."""
    if text.startswith("#cloud-config"):
        return "cloud-config"
    return "x-shellscript" if text.startswith("#!") else "plain"


def as_cloud_config(settings: Mapping[str, Any]) -> str:
    """Settings for cloud-init."""
    return f"#cloud-config\n{yaml.safe_dump(dict(settings))}"


def as_script(text: str, metadata: Mapping[str, Any]) -> str:
    """The format HEAT_CFNTOOLS: a text is run whatever its first line is, and `cfn-init` finds the resource's metadata.

    What cloud-init knows by its first line stays what it is.
    """
    is_known = text.startswith(("#", *SEVERAL))
    if text and not is_known:
        text = f"#!/bin/sh\n{text}"
    if not metadata:
        return text
    return with_metadata(text, metadata)


def with_agent(text: str, address: str) -> str:
    """The format SOFTWARE_CONFIG: the agent in the guest (`os-collect-config`) learns where it is told what to do."""
    request = {"request": {"metadata_url": address}, "collectors": ["ec2", "request", "local"]}
    return with_metadata(text, {"os-collect-config": request})


def with_metadata(text: str, metadata: Mapping[str, Any]) -> str:
    """A text, and metadata in the file where Heat's tools look for it."""
    file = {"path": CFN_INIT_DATA, "permissions": "0600", "content": json.dumps(dict(metadata))}
    parts = [Part(as_cloud_config({"write_files": [file]}))]
    return joined([*parts, Part(text)] if text else parts)
