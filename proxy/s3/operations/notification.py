"""GetBucketNotificationConfiguration and PutBucketNotificationConfiguration."""

from __future__ import annotations

import itertools
import re
from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from core.auth.identity_wire import PrincipalName
from core.errors import Refused
from core.http.server import Response
from core.limits import KIB
from proxy.notification import rules
from proxy.notification.notifier import Notifier
from proxy.notification.rules import Rule
from proxy.s3.call import Call, xml_response
from proxy.s3.protocol.errors import S3Error, invalid_argument
from proxy.s3.protocol.xml import Node, document, element

DOCUMENT_BYTES_MAX = 64 * KIB
RULES_MAX = 100
ID_LENGTH_MAX = 255
FILTER_BYTES_MAX = 1024
SKIP_VALIDATION = b"x-amz-skip-destination-validation"

_ARN = re.compile(r"arn:aws:(sqs|sns):([\w-]*):([0-9]{12}):[\w-]{1,256}(\.fifo)?", re.ASCII)
# Event types of Amazon S3 that this store never sends.
_UNSENT_EVENTS = re.compile(
    r"s3:(ReducedRedundancyLostObject|IntelligentTiering"
    r"|(ObjectRestore|Replication|ObjectAnnotation):(\*|\w{1,64}))"
)
_UNSUPPORTED = {
    "CloudFunctionConfiguration": "Lambda functions",
    "EventBridgeConfiguration": "EventBridge",
}


class _Kind(NamedTuple):
    """The XML element names and the noun for one service's destinations."""

    configuration: str
    destination: str
    noun: str


_KINDS = {
    "sns": _Kind("TopicConfiguration", "Topic", "topic"),
    "sqs": _Kind("QueueConfiguration", "Queue", "queue"),
}


async def get_bucket_notification(call: Call) -> Response:
    """Handle GetBucketNotificationConfiguration."""
    record = await call.store.get_container(call.account, call.bucket)
    configurations = map(_render, rules.rules_of(record.attributes))
    return xml_response(document("NotificationConfiguration", *configurations))


def _render(rule: Rule) -> str:
    kind = _KINDS[rule.service]
    markup = element("Id", rule.id) + element(kind.destination, rule.arn)
    markup += "".join(element("Event", event_type) for event_type in rule.events)
    filters = "".join(
        f"<FilterRule>{element('Name', name)}{element('Value', value)}</FilterRule>"
        for name, value in (("Prefix", rule.prefix), ("Suffix", rule.suffix))
        if value is not None
    )
    if filters:
        markup += f"<Filter><S3Key>{filters}</S3Key></Filter>"
    return f"<{kind.configuration}>{markup}</{kind.configuration}>"


async def put_bucket_notification(call: Call) -> Response:
    """Handle PutBucketNotificationConfiguration, which replaces all rules."""
    record = await call.store.get_container(call.account, call.bucket)
    node = await call.read_document("NotificationConfiguration", size_max=DOCUMENT_BYTES_MAX)
    new_rules = _parse_rules(call, node)
    if new_rules:
        new_rules = await _resolve_destinations(call, _require_notifier(call), new_rules)
    if new_rules or rules.ATTRIBUTE in record.attributes:
        change = {rules.ATTRIBUTE: rules.encode_rules(new_rules)}
        await call.store.update_container(call.account, call.bucket, change)
    return Response(200)


def _require_notifier(call: Call) -> Notifier:
    if call.notifier is None or call.notifier.client is None:
        raise S3Error("NotImplemented", "Notifications need the queue service, which is disabled.")
    if not call.notifier.is_active():
        raise S3Error(
            "NotImplemented",
            f"Notifications need shared format {rules.SHARED_FORMAT}. The operator must finish "
            "upgrading all nodes.",
        )
    return call.notifier


def _parse_rules(call: Call, node: Node) -> list[Rule]:
    for name, feature in _UNSUPPORTED.items():
        if node.all(name):
            raise S3Error("NotImplemented", f"Notifications to {feature} are not supported.")
    node.only(*(kind.configuration for kind in _KINDS.values()))
    if len(node.children) > RULES_MAX:
        raise S3Error("InvalidArgument", f"A bucket can have at most {RULES_MAX} configurations.")
    parsed = [
        _parse_rule(call, child, service)
        for service, kind in _KINDS.items()
        for child in node.all(kind.configuration)
    ]
    for first, second in itertools.combinations(parsed, 2):
        if first.id == second.id:
            text = "Same ID used for multiple configurations. IDs must be unique."
            raise invalid_argument("Id", first.id, text)
        if rules.overlap(first, second):
            raise _overlap_error(first, second)
    return parsed


def _overlap_error(first: Rule, second: Rule) -> S3Error:
    text = (
        "Configuration is ambiguously defined. Cannot have overlapping suffixes in two rules if "
        "the prefixes are overlapping for the same event type."
        if any((*first.affixes, *second.affixes))
        else "Configurations overlap. Configurations on the same bucket cannot share a common "
        "event type."
    )
    return invalid_argument("Event", ", ".join((*first.events, *second.events)), text)


def _parse_rule(call: Call, node: Node, service: str) -> Rule:
    kind = _KINDS[service]
    node.only("Id", kind.destination, "Event", "Filter")
    arn, events = node.value(kind.destination), [child.text for child in node.all("Event")]
    if arn is None or not events:
        raise S3Error("MalformedXML")
    _check_arn(arn, service, call.region)
    for event_type in events:
        if _UNSENT_EVENTS.fullmatch(event_type):
            raise S3Error("NotImplemented", f"The event type {event_type} is not supported.")
        if event_type not in rules.EVENT_TYPES:
            text = "The event is not supported for notifications"
            raise invalid_argument("Event", event_type, text)
    rule_id = node.value("Id")
    if not rule_id:
        rule_id = call.env.random_bytes(16).hex()
    if len(rule_id) > ID_LENGTH_MAX:
        text = f"ID length exceeded allowed limit of {ID_LENGTH_MAX}"
        raise invalid_argument("Id", rule_id, text)
    filters = _parse_filter(node.one("Filter"))
    unique_events = tuple(dict.fromkeys(events))
    return Rule(rule_id, arn, unique_events, filters.get("prefix"), filters.get("suffix"))


def _check_arn(arn: str, service: str, region: str) -> None:
    kind, match = _KINDS[service], _ARN.fullmatch(arn)
    if match is None or match[1] != service:
        text = "The ARN could not be parsed"
    elif match[2] != region:
        text = (
            "The notification destination service region is not valid for the bucket location "
            "constraint"
        )
    elif match[4]:
        text = f"FIFO {service.upper()} {kind.noun}s are not supported."
    else:
        return
    raise invalid_argument(kind.destination, arn, text)


def _parse_filter(node: Node | None) -> dict[str, str]:
    key = None if node is None else node.only("S3Key").one("S3Key")
    filters: dict[str, str] = {}
    for child in () if key is None else key.only("FilterRule").children:
        name, value = child.only("Name", "Value").value("Name"), child.value("Value")
        if name is None or value is None:
            raise S3Error("MalformedXML")
        side = name.lower()
        if side not in {"prefix", "suffix"}:
            text = "filter rule name must be either prefix or suffix"
            raise invalid_argument("FilterRule.Name", name, text)
        if side in filters:
            text = f"Cannot specify more than one {side} rule in a filter."
            raise invalid_argument("FilterRule.Name", name, text)
        if len(value.encode()) > FILTER_BYTES_MAX:
            text = f"Size of filter rule value cannot exceed {FILTER_BYTES_MAX} bytes in UTF-8"
            raise invalid_argument("FilterRule.Value", value, text)
        filters[side] = value
    return filters


async def _resolve_destinations(
    call: Call, notifier: Notifier, parsed: Sequence[Rule]
) -> list[Rule]:
    """Return the rules with their projects, after sending each destination a test event."""
    numbers = sorted({rule.account_number for rule in parsed})
    ids = await call.accounts.ids_of(tuple(PrincipalName(number, number) for number in numbers))
    caller = call.identity
    is_member = caller.is_member and caller.account == call.account
    resolved = [
        replace(rule, project_id=ids.get(rule.account_number, ("",))[0], needs_grant=not is_member)
        for rule in parsed
    ]
    skips_test = call.headers.get(SKIP_VALIDATION, b"").lower() == b"true"
    failed = [
        rule
        for rule in {rule.arn: rule for rule in resolved}.values()
        if not rule.project_id or not (skips_test or await _accepts_test(call, notifier, rule))
    ]
    fields: list[tuple[str, str]] = []
    for number, rule in enumerate(failed, 1):
        # One reason for both cases, so that a client cannot probe another project's names.
        reason = (
            f"The destination {_KINDS[rule.service].noun} does not exist, or its policy does not "
            "allow s3.amazonaws.com to publish notifications from this bucket. For a bucket of "
            "another project, a condition on aws:SourceArn also requires aws:SourceAccount"
        )
        fields += (f"ArgumentName{number}", rule.arn), (f"ArgumentValue{number}", reason)
    if fields:
        text = "Unable to validate the following destination configurations"
        raise S3Error("InvalidArgument", text, fields=tuple(fields))
    return resolved


async def _accepts_test(call: Call, notifier: Notifier, rule: Rule) -> bool:
    try:
        await notifier.send_test_event(call.account, call.bucket, rule)
    except Refused:
        return False
    return True
