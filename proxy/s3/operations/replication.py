"""The replication configuration of a bucket, and Ringstack's own requests for targets."""

from __future__ import annotations

import msgspec

from core.auth.issuer import Issuer
from core.aws.principal import project_of
from core.decoding import DECODE_ERRORS
from core.errors import NotFound
from core.http.server import Response
from core.limits import KIB
from proxy.replication import rules, targets
from proxy.replication.rules import Configuration, Destination, Rule
from proxy.replication.targets import ReplicationService
from proxy.s3 import replication_xml, storage_class
from proxy.s3.call import Call, xml_response
from proxy.s3.operations.bucket import check_name
from proxy.s3.protocol.errors import S3Error
from proxy.s3.protocol.xml import document
from store import object_lock
from store.changes.backlog import REPLICATION, SCAN, Address
from store.history import versions

DOCUMENT_BYTES_MAX = 64 * KIB


async def get_bucket_replication(call: Call) -> Response:
    """Handle GetBucketReplication."""
    record = await call.store.get_container(call.account, call.bucket)
    if rules.ATTRIBUTE not in record.attributes:
        fields = (("BucketName", call.bucket),)
        raise S3Error("ReplicationConfigurationNotFoundError", fields=fields)
    markup = rules.configuration_of(record.attributes).markup
    return xml_response(document("ReplicationConfiguration", markup))


async def delete_bucket_replication(call: Call) -> Response:
    """Handle DeleteBucketReplication. Versions that are still PENDING are not replicated."""
    if rules.ATTRIBUTE in (await call.store.get_container(call.account, call.bucket)).attributes:
        change = {rules.ATTRIBUTE: None, rules.FAILURE: None}
        await call.store.update_container(call.account, call.bucket, change)
    return Response(204)


async def put_bucket_replication(call: Call) -> Response:
    """Handle PutBucketReplication, which also retries the versions that have FAILED."""
    node = await call.read_document("ReplicationConfiguration", size_max=DOCUMENT_BYTES_MAX)
    replicator = _authorized_replicator(call)
    by_name, markup = replication_xml.parse(node, lambda: call.env.random_bytes(16).hex())
    attributes = (await call.store.get_container(call.account, call.bucket)).attributes
    if attributes.get(versions.ATTRIBUTE) != versions.ENABLED:
        text = "Versioning must be 'Enabled' on the bucket to apply a replication configuration"
        raise S3Error("InvalidRequest", text)
    known = targets.targets_of(await call.store.account_attributes(call.account))
    old = {existing.name: existing for existing in rules.configuration_of(attributes).destinations}
    destinations = []
    for name, enabled in by_name.items():
        # A name keeps its meaning, so that a new bucket or target cannot redirect the replicas.
        destination = old.get(name) or Destination(
            call.env.random_bytes(6).hex(), name, name in known, ()
        )
        if not destination.is_target:
            await _check_bucket(call, name, enabled)
        destinations.append(msgspec.structs.replace(destination, rules=enabled))
    encoded = msgspec.json.encode(Configuration(tuple(destinations), markup)).decode()
    change = {rules.ATTRIBUTE: encoded, rules.FAILURE: None}
    await call.store.update_container(call.account, call.bucket, change)
    for destination in destinations:
        if destination.name in old or any(rule.existing for rule in destination.rules):
            address = Address(call.account, call.bucket, REPLICATION, destination.label)
            await replicator.changes.backlogs.request_scan(address)
    return Response(200)


def _authorized_replicator(call: Call) -> ReplicationService:
    """Require a caller that could remove any bucket policy, because replication ignores them."""
    identity = call.identity
    if not (identity.admin or (identity.operator and identity.account == call.account)):
        text = "Only a member of the project can set up replication. An IAM user or role cannot."
        raise S3Error("AccessDenied", text)
    if call.replicator is None or not call.is_format_active(rules.SHARED_FORMAT):
        raise S3Error("NotImplemented", "Replication requires that all nodes are upgraded.")
    return call.replicator


async def _check_bucket(call: Call, name: str, enabled: tuple[Rule, ...]) -> None:
    try:
        attributes = (await call.store.get_container(call.account, name)).attributes
    except NotFound:
        text = (
            f"Destination bucket must exist. {name} is neither a bucket nor a replication target "
            "of this project."
        )
        raise S3Error("InvalidRequest", text) from None
    if name == call.bucket:
        raise S3Error(
            "InvalidRequest", "Destination bucket cannot be the same as the source bucket."
        )
    if attributes.get(versions.ATTRIBUTE) != versions.ENABLED:
        raise S3Error("InvalidRequest", "Destination bucket must have versioning enabled.")
    if object_lock.BUCKET in call.bucket_attributes.keys() - attributes.keys():
        raise S3Error("InvalidRequest", "Destination bucket must have Object Lock enabled.")
    if any(rule.storage_class not in {"", *storage_class.IMMEDIATE} for rule in enabled):
        raise S3Error("InvalidStorageClass")


async def handle_targets(call: Call) -> Response:
    """Handle `/?replicationTargets`, as docs/guides/replication.md describes."""
    if call.method == "GET":
        if not (call.identity.reader or call.identity.operator):
            raise S3Error("AccessDenied")
        body = msgspec.json.encode(await _report(call))
        return Response(200, [("Content-Type", "application/json")], body)
    replicator, name = _authorized_replicator(call), call.query.get("id", "")
    try:
        check_name(name)
    except S3Error:
        text = "A target's name must be a valid bucket name, of 3 to 63 lower-case characters."
        raise S3Error("InvalidArgument", text) from None
    known = targets.targets_of(await call.store.account_attributes(call.account))
    if call.method == "DELETE":
        if name not in known:
            raise S3Error("InvalidArgument", f"There is no target {name}.", status=404)
        await call.store.update_account(call.account, {targets.PREFIX + name: None})
        return Response(204)
    if call.method != "PUT":
        raise S3Error("MethodNotAllowed")
    body = await call.read_body(size_max=DOCUMENT_BYTES_MAX)
    try:
        request = msgspec.json.decode(body, type=targets.TargetRequest)
    except DECODE_ERRORS as error:
        raise S3Error("InvalidArgument", f"The target is invalid: {error}") from None
    if len({*known, name}) > targets.TARGETS_MAX:
        raise S3Error(
            "InvalidRequest", f"A project can have at most {targets.TARGETS_MAX} targets."
        )
    issuer = Issuer(project_of(call.account)) if call.identity.admin else call.identity.issuer
    if problem := await replicator.put_target(call.account, name, request, issuer):
        text = f"Cannot list the bucket {request.bucket} of the target: {problem}"
        raise S3Error("InvalidArgument", text)
    return Response(204)


async def _report(call: Call) -> dict[str, object]:
    known = targets.targets_of(await call.store.account_attributes(call.account))
    report: dict[str, object] = {
        "targets": {name: target.location for name, target in known.items()}
    }
    if (bucket := call.query.get("bucket")) and call.replicator:
        attributes = (await call.store.get_container(call.account, bucket)).attributes
        status, destinations = call.replicator.changes.backlogs.status, {}
        for destination in rules.configuration_of(attributes).destinations:
            # A scan adds its last keys before it ends, so this order misses no work.
            scan = await status(Address(call.account, bucket, SCAN, destination.label))
            keys = await status(Address(call.account, bucket, REPLICATION, destination.label))
            is_orphan = destination.is_target and destination.name not in known
            destinations[destination.name] = {
                "enabled": bool(destination.rules),
                "scanning": scan is not None,
                "waiting": keys.count if keys else 0,
                "lag_s": max(0, call.env.wall_us() - keys.oldest_us) / 1e6 if keys else 0,
                "error": keys.error if keys else "the target was removed" if is_orphan else "",
            }
        failure = attributes.get(rules.FAILURE, "")
        if failure and not call.identity.operator:  # A policy may hide the keys from a reader.
            failure = "only members see the details"
        report |= {"destinations": destinations, "failure": failure}
    return report
