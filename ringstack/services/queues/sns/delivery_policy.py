"""The `DeliveryPolicy` of topics and subscriptions, which governs delivery over HTTP. Pure.

The rules are those of the Amazon SNS Developer Guide, "Message delivery retries".
"""

from __future__ import annotations

from typing import Annotated, Literal, TypeVar

import msgspec
from msgspec import Meta

from core.decoding import DECODE_ERRORS
from ringstack.services.queues.sns.errors import invalid

RETRY_TIME_S_MAX = 3600
POLICY_CHARS_MAX = 4096

T = TypeVar("T")
Backoff = Literal["linear", "arithmetic", "geometric", "exponential"]
_Delay = Annotated[int, Meta(ge=1, le=RETRY_TIME_S_MAX)]
_Count = Annotated[int, Meta(ge=0, le=100)]
_ContentType = Annotated[str, Meta(pattern=r"^(text|application)/[ -~]{1,100}\Z")]


class _Section(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    pass


class RetryPolicy(_Section, frozen=True):
    """The numbers of retries in each phase, and their delays in seconds."""

    min_delay_target: _Delay = 20
    max_delay_target: _Delay = 20
    num_retries: _Count = 3
    num_max_delay_retries: _Count = 0
    num_no_delay_retries: _Count = 0
    num_min_delay_retries: _Count = 0
    backoff_function: Backoff = "linear"

    @property
    def backoff_retries(self) -> int:
        """The number of retries whose delay grows."""
        fixed = self.num_no_delay_retries + self.num_min_delay_retries + self.num_max_delay_retries
        return self.num_retries - fixed

    def delays_s(self) -> list[float]:
        """Return the delay before each retry."""
        low, high, count = self.min_delay_target, self.max_delay_target, self.backoff_retries
        shares = [step / max(count - 1, 1) for step in range(count)]
        if self.backoff_function in {"linear", "arithmetic"}:
            power = 1 if self.backoff_function == "linear" else 2
            growing = [low + (high - low) * share**power for share in shares]
        else:
            growing = [low * (high / low) ** share for share in shares]
        immediate = [0.0] * self.num_no_delay_retries
        early, late = [low] * self.num_min_delay_retries, [high] * self.num_max_delay_retries
        return [*immediate, *early, *growing, *late]


class ThrottlePolicy(_Section, frozen=True):
    """The highest average rate of deliveries to one subscription."""

    max_receives_per_second: Annotated[int, Meta(ge=1, le=10**9)] | None = None


class RequestPolicy(_Section, frozen=True):
    """The `Content-Type` of notifications."""

    header_content_type: _ContentType = "text/plain; charset=UTF-8"


class SubscriptionPolicy(_Section, frozen=True):
    """A subscription's policy. `sicklyRetryPolicy` and `guaranteed` are obsolete in SNS."""

    healthy_retry_policy: RetryPolicy | None = None
    sickly_retry_policy: None = None
    throttle_policy: ThrottlePolicy | None = None
    request_policy: RequestPolicy | None = None
    guaranteed: bool = False


class _HttpDefaults(_Section, frozen=True, omit_defaults=True):
    default_healthy_retry_policy: RetryPolicy | None = None
    disable_subscription_overrides: bool | None = None
    default_throttle_policy: ThrottlePolicy | None = None
    default_request_policy: RequestPolicy | None = None


class _TopicPolicy(_Section, frozen=True):
    http: _HttpDefaults = _HttpDefaults()


def effective_for_topic(text: str) -> str:
    """Return a topic's `EffectiveDeliveryPolicy`, or raise QueryFault for an invalid policy."""
    return msgspec.json.encode(_TopicPolicy(_defaults(text))).decode()


def effective(topic_text: str, subscription_text: str) -> SubscriptionPolicy:
    """Return the policy that applies to a subscription, or raise QueryFault if one is invalid."""
    defaults, override = _defaults(topic_text), _decode(subscription_text, SubscriptionPolicy)
    _check(override.healthy_retry_policy)
    if override.guaranteed:
        raise invalid("DeliveryPolicy: guaranteed is not supported")
    if defaults.disable_subscription_overrides:
        override = SubscriptionPolicy()
    return SubscriptionPolicy(
        healthy_retry_policy=override.healthy_retry_policy or defaults.default_healthy_retry_policy,
        throttle_policy=override.throttle_policy or defaults.default_throttle_policy,
        request_policy=override.request_policy or defaults.default_request_policy,
    )


def _defaults(text: str) -> _HttpDefaults:
    http = _decode(text, _TopicPolicy).http
    _check(http.default_healthy_retry_policy)
    return _HttpDefaults(
        http.default_healthy_retry_policy or RetryPolicy(),
        bool(http.disable_subscription_overrides),
        http.default_throttle_policy,
        http.default_request_policy or RequestPolicy(),
    )


def _decode(text: str, kind: type[T]) -> T:
    if len(text) > POLICY_CHARS_MAX:
        raise invalid(f"DeliveryPolicy: The policy is longer than {POLICY_CHARS_MAX} characters")
    try:
        return msgspec.json.decode(text or "{}", type=kind, strict=False)
    except DECODE_ERRORS as error:
        raise invalid(f"DeliveryPolicy: {str(error)[:256]}") from None


def _check(policy: RetryPolicy | None) -> None:
    if policy is None:
        return
    if policy.min_delay_target > policy.max_delay_target:
        reason = "maxDelayTarget must be greater than or equal to minDelayTarget"
    elif policy.backoff_retries < 0:
        reason = (
            "numRetries must be greater than or equal to total of numMinDelayRetries, "
            "numNoDelayRetries and numMaxDelayRetries"
        )
    elif sum(policy.delays_s()) > RETRY_TIME_S_MAX:
        reason = f"The total retry time cannot exceed {RETRY_TIME_S_MAX} seconds"
    else:
        return
    raise invalid(f"DeliveryPolicy: {reason}")
