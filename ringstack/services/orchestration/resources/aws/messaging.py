"""`AWS::SQS::*` and `AWS::SNS::*` resource types.

A stack never changes or deletes a queue or topic that already existed. A queue or topic that a
resource creates has the tag `OWNER_TAG`. Reference: AWS CloudFormation Template Reference.
"""

from __future__ import annotations

import contextlib
import json
import re
from collections.abc import Mapping
from typing import Any, ClassVar

from core.errors import NotFound, Refused
from core.json_types import JsonObject
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.aws.common import TAGS, tags_of, with_account_number
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    REQUIRED_STRING,
    Property,
    ResourceContext,
    ResourceType,
    not_implemented,
)
from ringstack.services.orchestration.resources.queue_resource import (
    QueueResource,
    SubscriptionResource,
    is_left_by_failed_creation,
    record_dropped,
    unique_name,
)
from ringstack.services.orchestration.template.resolver import UNKNOWN

OWNER_TAG = "ringstack:stack-resource"
FIFO_SUFFIX = ".fifo"
TEXT, FLAG = Property(change=IN_PLACE), Property("boolean", change=IN_PLACE)
DOCUMENT = Property("any", change=IN_PLACE, description="a JSON document, as a map or a string")
PROTOCOLS = ("http", "https", "sqs")


def _integer(minimum: int, maximum: int) -> Property:
    return Property("integer", minimum=minimum, maximum=maximum, change=IN_PLACE)


def _choice(*allowed: str) -> Property:
    return Property(allowed=allowed, change=IN_PLACE)


async def _sqs(context: ResourceContext, action: str, **parameters: Any) -> JsonObject:
    return await context.service.messaging.sqs(context.stack, action, **parameters)


async def _sns(context: ResourceContext, action: str, **parameters: Any) -> Any:
    return await context.service.messaging.sns(context.stack, action, **parameters)


async def _text(context: ResourceContext, value: Any) -> str:
    """Convert a property to the string that SQS and SNS expect."""
    text = value if isinstance(value, str) else json.dumps(value, default=str)
    return await with_account_number(context, text)


async def _api_attributes(context: ResourceContext, defaults: Mapping[str, str]) -> dict[str, str]:
    """Return the properties that are attributes in the API, with the defaults of dropped ones."""
    values, dropped = context.properties, context.data.get("dropped_attributes", ())
    attributes = {
        name: default if values[name] is None else await _text(context, values[name])
        for name, default in defaults.items()
        if values[name] is not None or name in dropped
    }
    if not values.get("FifoQueue", True) and attributes.get("ContentBasedDeduplication") == "false":
        del attributes["ContentBasedDeduplication"]  # A standard queue rejects any value.
    return attributes


def _record_dropped_attributes(context: ResourceContext) -> None:
    record_dropped(
        context, "attributes", lambda values: (key for key in values if values[key] is not None)
    )


class TaggedResource(QueueResource):
    """Base class for queues and topics."""

    noun: ClassVar[str]  # The prefix of the `…Name` property, and the suffix of `Fifo…`.
    name_chars_max: ClassVar[int]
    # The properties that are mutable attributes in the API, with the values that reset them.
    defaults: ClassVar[Mapping[str, str]]

    async def tags(self, context: ResourceContext) -> dict[str, str]:
        """Return the current tags. Raises NotFound."""
        raise NotImplementedError

    async def create_with(
        self, context: ResourceContext, attributes: dict[str, str], tags: dict[str, str]
    ) -> None:
        """Create the queue or topic in one request, which does not change an existing one."""
        raise NotImplementedError

    async def apply(
        self, context: ResourceContext, tags: dict[str, str], dropped_tags: list[str]
    ) -> None:
        """Apply the properties to the existing queue or topic."""
        raise NotImplementedError

    async def delete(self, context: ResourceContext) -> None:
        """Delete the queue or topic."""
        raise NotImplementedError

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties, including the name and the tags."""
        validated = super().validate_properties(values, location)
        name, is_fifo = validated[f"{self.noun}Name"], validated[f"Fifo{self.noun}"]
        if name and isinstance(name, str):
            if len(name) > self.name_chars_max or not re.fullmatch(
                r"[\w-]+(\.fifo)?", name, re.ASCII
            ):
                text = f"the name must have 1 to {self.name_chars_max} letters, digits, _ and -"
                raise TemplateFault(text, f"{location}.{self.noun}Name")
            if is_fifo is not UNKNOWN and name.endswith(FIFO_SUFFIX) != bool(is_fifo):
                text = f"the name must end in {FIFO_SUFFIX} if and only if Fifo{self.noun} is true"
                raise TemplateFault(text, f"{location}.{self.noun}Name")
        if OWNER_TAG in tags_of(validated):
            raise TemplateFault(f"the tag {OWNER_TAG} is reserved", f"{location}.Tags")
        return validated

    async def prepare_create(self, context: ResourceContext) -> None:
        """Determine the account number, which is part of the physical ID."""
        await super().prepare_create(context)
        account = await context.service.messaging.account_of(context.stack["project_id"])
        context.data |= {"account": account, "mark": context.row["id"]}

    def new_name(self, context: ResourceContext) -> str:
        """Return the name from the template, or a generated name."""
        suffix = FIFO_SUFFIX if context.properties[f"Fifo{self.noun}"] else ""
        return str(context.properties[f"{self.noun}Name"] or unique_name(context) + suffix)

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Record the attributes and tags that `check_create_complete` must remove."""
        del changed
        _record_dropped_attributes(context)
        record_dropped(context, "tags", tags_of)

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Create or update the queue or topic. Raises Refused if it belongs to another owner."""
        tags = {key: str(value) for key, value in tags_of(context.properties).items()}
        tags[OWNER_TAG] = str(context.data.get("mark"))
        try:
            current = await self.tags(context)
            if await is_left_by_failed_creation(context, current.get(OWNER_TAG)):
                await self.delete(context)
                return False
        except NotFound:
            if context.row["action"] != stacks.CREATE:
                raise
            attributes = await _api_attributes(context, self.defaults)
            if context.properties[f"Fifo{self.noun}"]:
                attributes[f"Fifo{self.noun}"] = "true"
            await self.create_with(context, attributes, tags)
            current = await self.tags(context)  # Another client may have created it first.
        if not self._is_owned(context, current):
            raise Refused("Exists", f"{self.noun.lower()} {context.id} already exists")
        await self.apply(
            context,
            {key: value for key, value in tags.items() if current.get(key) != value},
            [key for key in context.data.get("dropped_tags", ()) if key in current],
        )
        return True

    def _is_owned(self, context: ResourceContext, tags: Mapping[str, str]) -> bool:
        """Return True for the resource's generated name or mark. The mark survives an adoption."""
        has_generated_name = context.id.removesuffix(FIFO_SUFFIX).endswith(unique_name(context))
        return has_generated_name or tags.get(OWNER_TAG, "") == context.data.get("mark")

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        """Raise NotFound if the queue or topic no longer exists."""
        await self.tags(context)
        return {}

    async def is_deleted(self, context: ResourceContext) -> bool:
        """Delete the queue or topic if this resource created it."""
        with contextlib.suppress(NotFound):
            if self._is_owned(context, await self.tags(context)):
                await self.delete(context)
        return True


class Queue(TaggedResource):
    """AWS::SQS::Queue: a queue whose physical ID is its URL."""

    noun, name_chars_max = "Queue", 80
    properties: ClassVar = {
        "QueueName": Property(change=REPLACE),
        "FifoQueue": Property("boolean", change=REPLACE),
        "ContentBasedDeduplication": FLAG,
        "DeduplicationScope": _choice("messageGroup", "queue"),
        "DelaySeconds": _integer(0, 900),
        "FifoThroughputLimit": _choice("perQueue", "perMessageGroupId"),
        "MaximumMessageSize": _integer(1024, 1 << 20),
        "MessageRetentionPeriod": _integer(60, 1_209_600),
        "ReceiveMessageWaitTimeSeconds": _integer(0, 20),
        "RedriveAllowPolicy": DOCUMENT,
        "RedrivePolicy": DOCUMENT,
        "SqsManagedSseEnabled": FLAG,
        "Tags": TAGS,
        "VisibilityTimeout": _integer(0, 43_200),
        **not_implemented("KmsDataKeyReusePeriodSeconds", "KmsMasterKeyId"),
    }
    defaults: ClassVar = {
        "ContentBasedDeduplication": "false",
        "DeduplicationScope": "queue",
        "DelaySeconds": "0",
        "FifoThroughputLimit": "perQueue",
        "MaximumMessageSize": "1048576",
        "MessageRetentionPeriod": "345600",
        "ReceiveMessageWaitTimeSeconds": "0",
        "RedriveAllowPolicy": "",
        "RedrivePolicy": "",
        "SqsManagedSseEnabled": "true",
        "VisibilityTimeout": "30",
    }
    attributes: ClassVar = {
        "Arn": "The ARN of the queue.",
        "QueueName": "The name of the queue.",
        "QueueUrl": "The URL of the queue.",
    }

    async def create(self, context: ResourceContext) -> str:
        """Return the queue's URL at the endpoint that `ringstack env` gives to AWS clients."""
        endpoint = context.service.containers.url
        return f"{endpoint}/{context.data['account']}/{self.new_name(context)}"

    async def tags(self, context: ResourceContext) -> dict[str, str]:
        return dict((await _sqs(context, "ListQueueTags", QueueUrl=context.id)).get("Tags") or {})

    async def create_with(
        self, context: ResourceContext, attributes: dict[str, str], tags: dict[str, str]
    ) -> None:
        name = context.id.rpartition("/")[2]
        await _sqs(context, "CreateQueue", QueueName=name, Attributes=attributes, tags=tags)

    async def apply(
        self, context: ResourceContext, tags: dict[str, str], dropped_tags: list[str]
    ) -> None:
        attributes = await _api_attributes(context, self.defaults)
        if attributes and context.row["action"] != stacks.CREATE:
            await _sqs(context, "SetQueueAttributes", QueueUrl=context.id, Attributes=attributes)
        if dropped_tags:
            await _sqs(context, "UntagQueue", QueueUrl=context.id, TagKeys=dropped_tags)
        if tags:
            await _sqs(context, "TagQueue", QueueUrl=context.id, Tags=tags)

    async def delete(self, context: ResourceContext) -> None:
        await _sqs(context, "DeleteQueue", QueueUrl=context.id)

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        account, name = context.id.split("/")[-2:]
        arn = f"arn:aws:sqs:{context.service.region}:{account}:{name}"
        return {"Arn": arn, "QueueName": name, "QueueUrl": context.id}


async def _subscriptions(context: ResourceContext, topic_arn: str) -> dict[str, str]:
    """Return the ARNs of a topic's subscriptions by "PROTOCOL ENDPOINT". Raises NotFound.

    SNS lists an unconfirmed subscription with `PendingConfirmation` instead of an ARN.
    """
    arns: dict[str, str] = {}
    paging: dict[str, str] = {}
    while True:
        page = await _sns(context, "ListSubscriptionsByTopic", TopicArn=topic_arn, **paging)
        for entry in page.get("Subscriptions") or ():
            arns[_endpoint_key(entry)] = entry["SubscriptionArn"]
        if not page.get("NextToken"):
            return arns
        paging["NextToken"] = page["NextToken"]


def _endpoint_key(subscription: Mapping[str, Any]) -> str:
    return f"{subscription['Protocol'].lower()} {subscription['Endpoint']}"


async def _subscribe(context: ResourceContext, topic_arn: str, key: str, **more: Any) -> str:
    """Subscribe the endpoint `key` unless it is subscribed, and return the subscription's ARN."""
    protocol, _, endpoint = key.partition(" ")
    more |= {"Protocol": protocol, "Endpoint": endpoint, "ReturnSubscriptionArn": "true"}
    return str((await _sns(context, "Subscribe", TopicArn=topic_arn, **more))["SubscriptionArn"])


async def _unsubscribe(context: ResourceContext, topic_arn: str, key: str, arn: str) -> None:
    if not arn.startswith("arn:"):  # Only `Subscribe` returns the ARN before the confirmation.
        arn = await _subscribe(context, topic_arn, key)
    await _sns(context, "Unsubscribe", SubscriptionArn=arn)


def _check_protocol(protocol: Any, location: str) -> None:
    if isinstance(protocol, str) and protocol.lower() not in PROTOCOLS:
        text = f"the protocol {protocol[:40]} is not supported; use {', '.join(PROTOCOLS)}"
        raise TemplateFault(text, location, kind="NotSupported")


class Topic(TaggedResource):
    """AWS::SNS::Topic: a topic whose physical ID is its ARN."""

    noun, name_chars_max = "Topic", 200  # The ARN must fit in a physical ID.
    properties: ClassVar = {
        "TopicName": Property(change=REPLACE),
        "FifoTopic": Property("boolean", change=REPLACE),
        "ContentBasedDeduplication": FLAG,
        "DisplayName": TEXT,
        "FifoThroughputScope": _choice("Topic", "MessageGroup"),
        "MaximumMessageSize": _integer(1024, 1 << 20),
        "SignatureVersion": _choice("1", "2"),
        "Subscription": Property(
            "list",
            default=[],
            change=IN_PLACE,
            parts={"Endpoint": REQUIRED_STRING, "Protocol": REQUIRED_STRING},
        ),
        "Tags": TAGS,
        "TracingConfig": Property(
            allowed=("PassThrough",), unsupported_values=("Active",), change=IN_PLACE
        ),
        **not_implemented(
            "ArchivePolicy", "DataProtectionPolicy", "DeliveryStatusLogging", "KmsMasterKeyId"
        ),
    }
    defaults: ClassVar = {
        "ContentBasedDeduplication": "false",
        "DisplayName": "",
        "FifoThroughputScope": "Topic",
        "MaximumMessageSize": "262144",
        "SignatureVersion": "1",
    }
    attributes: ClassVar = {
        "TopicArn": "The ARN of the topic.",
        "TopicName": "The name of the topic.",
    }

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties, including the protocols of the subscriptions."""
        validated = super().validate_properties(values, location)
        for entry in () if validated["Subscription"] is UNKNOWN else validated["Subscription"]:
            if entry is not UNKNOWN:
                _check_protocol(entry["Protocol"], f"{location}.Subscription")
        return validated

    async def create(self, context: ResourceContext) -> str:
        """Return the topic's ARN."""
        region, account = context.service.region, context.data["account"]
        return f"arn:aws:sns:{region}:{account}:{self.new_name(context)}"

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Also record the subscriptions that the template dropped."""
        await super().update(context, changed)
        record_dropped(
            context, "endpoints", lambda values: map(_endpoint_key, values["Subscription"])
        )

    async def tags(self, context: ResourceContext) -> dict[str, str]:
        result = await _sns(context, "ListTagsForResource", ResourceArn=context.id)
        return {tag["Key"]: tag["Value"] for tag in result.get("Tags") or ()}

    async def create_with(
        self, context: ResourceContext, attributes: dict[str, str], tags: dict[str, str]
    ) -> None:
        name = context.id.rpartition(":")[2]
        await _sns(context, "CreateTopic", Name=name, Attributes=attributes, Tags=_tag_list(tags))

    async def apply(
        self, context: ResourceContext, tags: dict[str, str], dropped_tags: list[str]
    ) -> None:
        arn = context.id
        if context.row["action"] != stacks.CREATE:
            for name, value in (await _api_attributes(context, self.defaults)).items():
                change = {"AttributeName": name, "AttributeValue": value}
                await _sns(context, "SetTopicAttributes", TopicArn=arn, **change)
        if dropped_tags:
            await _sns(context, "UntagResource", ResourceArn=arn, TagKeys=dropped_tags)
        if tags:
            await _sns(context, "TagResource", ResourceArn=arn, Tags=_tag_list(tags))
        existing = await _subscriptions(context, arn)
        desired = [
            await _text(context, _endpoint_key(entry))
            for entry in context.properties["Subscription"]
        ]
        for key in desired:
            if key not in existing:
                await _subscribe(context, arn, key)
        for dropped in context.data.get("dropped_endpoints", ()):
            if (key := await _text(context, dropped)) in existing and key not in desired:
                await _unsubscribe(context, arn, key, existing[key])

    async def delete(self, context: ResourceContext) -> None:
        await _sns(context, "DeleteTopic", TopicArn=context.id)

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        return {"TopicArn": context.id, "TopicName": context.id.rpartition(":")[2]}


def _tag_list(tags: Mapping[str, str]) -> list[dict[str, str]]:
    return [{"Key": key, "Value": value} for key, value in tags.items()]


class Subscription(SubscriptionResource):
    """AWS::SNS::Subscription: a subscription whose physical ID is its ARN."""

    properties: ClassVar = {
        "TopicArn": Property(required=True, change=REPLACE),
        "Protocol": Property(required=True, change=REPLACE),
        "Endpoint": Property(required=True, change=REPLACE),
        "DeliveryPolicy": DOCUMENT,
        "FilterPolicy": DOCUMENT,
        "FilterPolicyScope": _choice("MessageAttributes", "MessageBody"),
        "RawMessageDelivery": FLAG,
        "RedrivePolicy": DOCUMENT,
        "Region": TEXT,
        **not_implemented("ReplayPolicy", "SubscriptionRoleArn"),
    }
    defaults: ClassVar = {
        "DeliveryPolicy": "",
        "FilterPolicyScope": "MessageAttributes",
        "FilterPolicy": "{}",
        "RawMessageDelivery": "false",
        "RedrivePolicy": "",
    }
    attributes: ClassVar = {"Arn": "The ARN of the subscription."}

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties, including the protocol."""
        validated = super().validate_properties(values, location)
        _check_protocol(validated["Protocol"], f"{location}.Protocol")
        return validated

    async def _target(self, context: ResourceContext) -> tuple[str, str]:
        values = context.properties
        return await _text(context, values["TopicArn"]), await _text(context, _endpoint_key(values))

    async def _attributes(self, context: ResourceContext) -> dict[str, str]:
        if (region := context.properties["Region"]) and region != context.service.region:
            raise Refused("NotSupported", f"the only Region is {context.service.region}")
        return await _api_attributes(context, self.defaults)

    async def find(self, context: ResourceContext) -> str | None:
        topic_arn, key = await self._target(context)
        try:
            return (await _subscriptions(context, topic_arn)).get(key)
        except NotFound:
            return None

    async def subscribe(self, context: ResourceContext) -> str:
        attributes = await self._attributes(context)
        return await _subscribe(context, *await self._target(context), Attributes=attributes)

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Also determine the ARN of an unconfirmed subscription that was created before a crash."""
        await super().check_create_complete(context)
        if context.assigned_id and not context.assigned_id.startswith("arn:"):
            context.assigned_id = await self.subscribe(context)
        return True

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Record the attributes that `apply_update` must reset."""
        del changed
        _record_dropped_attributes(context)

    async def apply_update(self, context: ResourceContext) -> None:
        changes = list((await self._attributes(context)).items())
        # Only the scope MessageBody allows a nested policy, so set it first and reset it last.
        if context.properties["FilterPolicyScope"] != "MessageBody":
            changes.sort(key=lambda change: change[0] == "FilterPolicyScope")
        for name, value in changes:
            change = {"AttributeName": name, "AttributeValue": value}
            await _sns(context, "SetSubscriptionAttributes", SubscriptionArn=context.id, **change)

    async def unsubscribe(self, context: ResourceContext, subscription_id: str) -> None:
        with contextlib.suppress(NotFound):
            await _unsubscribe(context, *await self._target(context), subscription_id)

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        """Raise NotFound if the subscription no longer exists."""
        await _sns(context, "GetSubscriptionAttributes", SubscriptionArn=context.id)
        return {}

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        return {"Arn": context.id}


class AccessPolicy(QueueResource):
    """Base class for the policies of queues and topics. As in AWS, a policy replaces any other."""

    is_association = True
    targets: ClassVar[str]  # The property that lists the queues or topics.
    attributes: ClassVar = {"Id": "The physical ID of the policy."}

    async def set_policy(self, context: ResourceContext, target: str, policy: str) -> None:
        """Set the policy of a queue or topic. An empty policy restores the default."""
        raise NotImplementedError

    def _targets_of(self, values: Mapping[str, Any]) -> list[str]:
        return [str(target) for target in values[self.targets]]

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Record the queues or topics that lose the policy."""
        del changed
        record_dropped(context, "targets", self._targets_of)

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Apply the policy, and remove it from the targets that the template dropped."""
        policy = await _text(context, context.properties["PolicyDocument"])
        for target in self._targets_of(context.properties):
            await self.set_policy(context, await _text(context, target), policy)
        await self._clear(context, context.data.get("dropped_targets", []))
        return True

    async def is_deleted(self, context: ResourceContext) -> bool:
        """Remove the policy from its targets."""
        dropped = context.data.get("dropped_targets", [])
        await self._clear(context, [*self._targets_of(context.properties), *dropped])
        return True

    async def _clear(self, context: ResourceContext, targets: list[str]) -> None:
        """Remove the policy, except where another resource of the stack has replaced it."""
        async with context.service.database.read() as db:
            resource_rows = await stacks.list_resources(db, context.stack["id"]) if targets else []
        taken_over = {
            target
            for row in resource_rows
            if row["resolved_type"] == context.row["resolved_type"]
            and row["id"] != context.row["id"]
            and row["status"] == stacks.COMPLETE
            for target in self._targets_of(row["properties"])
        }
        for target in targets:
            if target not in taken_over:
                try:
                    await self.set_policy(context, await _text(context, target), "")
                except NotFound:
                    continue
                except Refused:
                    # The target of a rejected creation may be invalid, and has no policy to remove.
                    if not context.data.get("never_applied"):
                        raise

    async def remove(self, context: ResourceContext) -> None:
        """Record whether the creation was rejected."""
        if (context.row["action"], context.row["status"]) == (stacks.CREATE, stacks.FAILED):
            context.data["never_applied"] = True

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        return {"Id": context.id}


class QueuePolicy(AccessPolicy):
    """AWS::SQS::QueuePolicy: the policy of queues, which are given by URL."""

    targets = "Queues"
    properties: ClassVar = {
        "PolicyDocument": Property("any", required=True, change=IN_PLACE),
        "Queues": Property("list", required=True, change=IN_PLACE),
    }

    async def set_policy(self, context: ResourceContext, target: str, policy: str) -> None:
        await _sqs(context, "SetQueueAttributes", QueueUrl=target, Attributes={"Policy": policy})


class TopicPolicy(AccessPolicy):
    """AWS::SNS::TopicPolicy: the policy of topics, which are given by ARN."""

    targets = "Topics"
    properties: ClassVar = {
        "PolicyDocument": Property("any", required=True, change=IN_PLACE),
        "Topics": Property("list", required=True, change=IN_PLACE),
    }

    async def set_policy(self, context: ResourceContext, target: str, policy: str) -> None:
        change = {"AttributeName": "Policy", "AttributeValue": policy}
        await _sns(context, "SetTopicAttributes", TopicArn=target, **change)


RESOURCE_TYPES: Mapping[str, ResourceType] = {
    "AWS::SNS::Subscription": Subscription(),
    "AWS::SNS::Topic": Topic(),
    "AWS::SNS::TopicPolicy": TopicPolicy(),
    "AWS::SQS::Queue": Queue(),
    "AWS::SQS::QueuePolicy": QueuePolicy(),
}
