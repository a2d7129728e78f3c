"""An SNS request with its caller and the topic that it addresses."""

from __future__ import annotations

import base64
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Any, NamedTuple, TypeVar

from core.api.query_protocol import QueryFault, Repeated
from ringstack.services.queues.aws import authorization
from ringstack.services.queues.aws.accounts import Arn
from ringstack.services.queues.aws.authorization import Caller, Resource, Source
from ringstack.services.queues.aws.protocol import pairs
from ringstack.services.queues.engine.records import Topic
from ringstack.services.queues.engine.transaction import Transaction
from ringstack.services.queues.sns.errors import invalid, not_found

PRINCIPAL = "sns.amazonaws.com"
PAGE_SIZE = 100

T = TypeVar("T")
Result = dict[str, Any] | None


class Call(NamedTuple):
    """A request. Only ConfirmSubscription and Unsubscribe may have no `caller`.

    Attributes:
        project_id: The project that owns the topic.
        arn: The topic's ARN. Its name is empty in a request that lists a project's resources.
        site: The configured URL of the API.
    """

    action: str
    form: dict[str, Any]
    caller: Caller | None
    project_id: str
    arn: Arn
    subscription_id: str
    site: str

    @property
    def source(self) -> Source:
        """The topic, as the source of deliveries."""
        return Source(PRINCIPAL, str(self.arn), self.project_id, self.arn.account)

    @property
    def user(self) -> Caller:
        """The caller of a request that requires authentication."""
        assert self.caller is not None
        return self.caller

    def authorize(
        self, topic: Topic | None, context: Mapping[str, tuple[str, ...]] | None = None
    ) -> None:
        """Raise unless the caller may perform the action on a topic, which may not exist."""
        resource = Resource(str(self.arn._replace(name=self.arn.name or "*")), self.project_id)
        if topic is not None:
            resource = resource._replace(attributes=topic.attributes, tags=topic.tags)
        action = "sns:" + self.action.removesuffix("Batch")
        authorization.authorize(self.user, action, resource, context or {})

    def topic(
        self, transaction: Transaction, context: Mapping[str, tuple[str, ...]] | None = None
    ) -> Topic:
        """Return the addressed topic after authorizing the action on it."""
        topic = transaction.state.topics.get(self.arn.name)
        self.authorize(topic, context)
        if topic is None and "Resource" in self.action:
            raise QueryFault("ResourceNotFound", "Resource does not exist", 404)
        if topic is None:
            raise not_found("Topic")
        return topic

    def attributes(self) -> dict[str, str]:
        """Return the map `Attributes`, or the pair of `AttributeName` and `AttributeValue`."""
        if self.action.startswith("Set"):
            return {required(self.form, "AttributeName"): text(self.form, "AttributeValue")}
        entries_by_name = pairs(self.form.get("Attributes"))
        return {name: text(entries_by_name, name) for name in entries_by_name}

    def after(self) -> str:
        """Return the key after which the requested page starts."""
        try:
            return base64.b64decode(text(self.form, "NextToken"), b"-_", validate=True).decode()
        except ValueError:
            raise invalid("NextToken") from None


def text(form: Mapping[str, Any], name: str) -> str:
    """Return a string parameter, which is empty if it is missing."""
    value = form.get(name, "")
    if not isinstance(value, str):
        raise invalid(name[:256])
    return value


def required(form: Mapping[str, Any], name: str) -> str:
    """Return a string parameter that must not be empty."""
    if not (value := text(form, name)):
        raise invalid(f"{name} Reason: no value for required parameter")
    return value


def boolean(name: str, value: str) -> str:
    """Return "true" or "false" for a value in any case. An empty value is false."""
    if value.lower() not in {"true", "false", ""}:
        raise invalid(f"{name}: Invalid value [{value[:256]}]. Must be true or false.")
    return value.lower() or "false"


def page(rows: Iterator[tuple[str, T]]) -> tuple[list[T], str | None]:
    """Return the records of one page, and the `NextToken` if there are more."""
    taken = list(islice(rows, PAGE_SIZE + 1))
    records = [record for _, record in taken[:PAGE_SIZE]]
    if len(taken) <= PAGE_SIZE:
        return records, None
    return records, base64.urlsafe_b64encode(taken[PAGE_SIZE - 1][0].encode()).decode()


def attributes_result(attributes: Mapping[str, str]) -> Result:
    """Return the result of an operation that gets attributes."""
    entries = Repeated({"key": name, "value": value} for name, value in attributes.items())
    return {"Attributes": {"entry": entries}}
