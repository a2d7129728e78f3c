"""The import of one bucket: its creation, its settings and its objects."""

from __future__ import annotations

import itertools
import json
import re
from functools import partial

from lxml import etree

from core.errors import Conflict, Refused
from core.limits import MIB
from proxy.s3 import lifecycle_xml
from proxy.s3.operations.bucket import check_name
from proxy.s3.protocol import xml
from proxy.transfer.client import Rejected, RemoteBucket, parse_xml, text_in
from ringstack.importer import policies
from ringstack.importer.journal import OWNED, Journal
from ringstack.importer.listing import list_pages, with_retries
from ringstack.importer.objects import ObjectImport
from ringstack.importer.report import Options, Report
from ringstack.importer.version_copy import Source, kms_key_name

REQUIRED = ("versioning", "object-lock")
EARLY = (*REQUIRED, "encryption", "tagging", "cors", "website", "publicAccessBlock", "policy")
LATE = ("lifecycle",)  # Lifecycle rules must not see a partial history.
# The settings that refer to resources of the source, each with the element that shows its use.
NOT_IMPORTED = {"notification": "Event", "replication": "Bucket", "logging": "TargetBucket"}
DOCUMENT_BYTES_MAX = 2 * MIB


async def read_setting(bucket: RemoteBucket, name: str) -> bytes:
    """Return the document of a subresource, or b"" if it is unset or the service lacks it."""
    try:
        reply = await with_retries(
            partial(bucket.call, "GET", "", {name: ""}, size_max=DOCUMENT_BYTES_MAX)
        )
    except Rejected as error:
        if error.status in {404, 405, 501} and error.code != "NoSuchBucket":
            return b""
        raise Refused(error.code, f"cannot read the setting {name}: {error.message}") from None
    # Some services respond to an unknown subresource with a listing.
    return reply.body if b"<ListBucketResult" not in reply.body and _canonical(reply.body) else b""


def _canonical(document: bytes) -> str:
    """Return a text that is equal for equivalent documents, and empty for a default one."""
    if not document.lstrip().startswith(b"<"):
        return document.decode(errors="replace").strip()
    values = [
        f"{etree.QName(node).localname}={node.text}"
        for node in parse_xml(document).iter("*")
        if (node.text or "").strip() not in {"", "false"}
    ]
    return json.dumps(values) if values else ""


class BucketImport:
    """One run for one bucket. `user_id` is the user that writes to the destination."""

    def __init__(
        self,
        source: RemoteBucket,
        destination: RemoteBucket,
        journal: Journal,
        options: Options,
        report: Report,
        user_id: str,
    ) -> None:
        self._user_id = user_id
        self._source, self._destination, self._journal = source, destination, journal
        self._options, self._report, self._name = options, report, source.name
        self._exists = self._is_minio = False

    async def run(self, *, exists: bool) -> None:
        """Import the bucket, or raise RingstackError. `exists` describes the destination."""
        server = (await self._source.probe()).headers
        # A reverse proxy may replace the Server header, but not MinIO's form of request IDs.
        ids = f"{server.get('x-amz-request-id')} {server.get('x-amz-id-2')}"
        self._is_minio = server.get("server", "").startswith("MinIO") or bool(
            re.fullmatch(r"[0-9A-F]{16} [0-9a-f]{64}", ids)
        )
        if self._is_minio:
            text = "it hides a key a/b below an object a: see 'Hidden keys' in the import guide"
            self._report.note("MinIO", text)
        versioned = bool(text_in(await read_setting(self._source, "versioning"), "Status"))
        await self._create(exists=exists)
        await self._copy_settings(EARLY)
        has_locks = bool(await read_setting(self._source, "object-lock"))
        source = Source(
            self._source, versioned=versioned, has_locks=has_locks, is_minio=self._is_minio
        )
        objects = ObjectImport(
            source, self._destination, self._journal, self._options, self._report
        )
        await objects.run(has_destination=exists)
        await self._copy_settings((*LATE, "acl", *NOT_IMPORTED))

    async def _create(self, *, exists: bool) -> None:
        if not exists:
            check_name(self._name)
            self._journal.reset()
            if not self._options.dry_run:
                await self._destination.call("PUT")
        self._exists = exists or not self._options.dry_run
        if not exists or self._options.overwrite or not await anext(list_pages(self._destination)):
            if exists and not self._journal.facts(OWNED):
                self._report.note(self._name, "the existing bucket gets the source's settings")
            self._journal.set_facts(OWNED, "")

    async def _copy_settings(self, names: tuple[str, ...]) -> None:
        for name in names:
            try:
                document = await read_setting(self._source, name)
                if name == "acl":
                    if document and (text_in(document, "URI") or document.count(b"</Grant>") > 1):
                        self._report.problem(
                            self._name, "its ACL is not imported: use a bucket policy"
                        )
                elif name not in NOT_IMPORTED:
                    await self._apply(name, document and self._translate(name, document))
                elif text_in(document, NOT_IMPORTED[name]):
                    self._report.note(
                        self._name, f"its {name} rules are not imported: set them up again"
                    )
            except Refused as error:
                # Without these, objects would lose their protection or become public.
                has_old_policy = name == "policy" and any(self._journal.facts(name))
                if has_old_policy or name in {*REQUIRED, "publicAccessBlock"}:
                    raise Refused(error.code, f"{name}: {error.message}") from None
                self._report.problem(self._name, f"{name}: {error.message}")

    async def _apply(self, name: str, document: bytes) -> None:
        """Store a setting if it has changed in the source, and not in the destination."""
        journal, desired = self._journal, _canonical(document)
        if journal.facts(f"source {name}") == [desired] or not self._exists:
            return
        current, imported = (
            _canonical(await read_setting(self._destination, name)),
            journal.facts(name),
        )
        if not desired and (name in REQUIRED or current not in imported):
            if current and name in {"lifecycle", "policy"}:
                self._report.problem(
                    self._name, f"the destination's own {name} applies to the imported objects"
                )
            return
        if current != desired:
            if not (
                self._options.overwrite or (journal.facts(OWNED) and current in {"", *imported})
            ):
                text = "the existing bucket has another setting: pass --overwrite to replace it"
                raise Conflict("OtherSetting", text)
            if self._options.dry_run:
                return
            journal.set_facts(name, current, desired)
            if document:
                await self._destination.put_document("", {name: ""}, document)
            else:
                await self._destination.call("DELETE", "", {name: ""})
            current = _canonical(await read_setting(self._destination, name))
        journal.set_facts(name, current)
        journal.set_facts(f"source {name}", desired)

    def _translate(self, name: str, document: bytes) -> bytes:
        """Return a document without the parts that only the source supports, and report those."""

        def problem(text: str) -> None:
            self._report.problem(self._name, f"{name}: {text}")

        if name == "policy":
            return policies.bucket_policy(
                document, self._name, problem, is_minio=self._is_minio, importer_id=self._user_id
            ).encode()
        root = parse_xml(document)
        for node in root.iter("{*}KMSMasterKeyID"):
            node.text = kms_key_name(node.text or "")
        for child in list(root):
            tag = etree.QName(child).localname
            if name == "versioning" and tag != "Status":
                root.remove(child)
                if child.text not in {"Disabled", "false"}:
                    problem(f"{tag} is not supported")
            elif name == "lifecycle" and tag != "Rule":
                root.remove(child)
            elif name == "lifecycle":
                try:
                    rule = xml.parse(etree.tostring(child, with_tail=False), "Rule")
                    lifecycle_xml.parse_document(xml.Node("", "", [rule]), itertools.repeat("new"))
                except Refused as error:
                    root.remove(child)
                    problem(f"the rule {child.findtext('{*}ID')} is not supported: {error.message}")
        return bytes(etree.tostring(root)) if len(root) else b""
