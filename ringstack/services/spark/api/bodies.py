"""The request bodies, with the limits of Amazon's model. Any other member is rejected by name."""

from __future__ import annotations

from typing import Annotated, Any, Literal, Required, TypedDict

from core.api.app import decode_body
from core.api.call import ApiRequest
from core.api.fault import bad_request
from core.api.signed_query import BODY
from core.api.validation import (
    InvalidField,
    between,
    check,
    closed,
    length,
    matches,
    path_text,
    validate,
)
from core.json_types import JsonObject

TAGS_MAX = 50
ARGUMENTS_CHARS_MAX = 16 * 1024


def _check_disabled(members: dict[str, Any]) -> None:
    if any(members.values()):
        raise ValueError("is not supported")


def _check_arguments(arguments: list[str]) -> None:
    if sum(map(len, arguments)) > ARGUMENTS_CHARS_MAX:
        raise ValueError(f"must have at most {ARGUMENTS_CHARS_MAX} characters")


def _check_spark(engine: str) -> None:
    if engine.lower() != "spark":
        raise ValueError(f"{engine[:64]} is not supported: use SPARK")


def _only(supported: object) -> Any:
    def check_value(value: object) -> None:
        if value != supported:
            raise ValueError(f"{value!s:.64} is not supported: use {supported}")

    return check(check_value)


# A feature that is not supported. Terraform sends such members empty, or with every flag off.
Disabled = Annotated[dict[str, Any], check(_check_disabled)]
ClientToken = Annotated[str, matches(r"[A-Za-z0-9._-]{1,64}")]
ReleaseLabel = Annotated[str, matches(r"emr-[A-Za-z0-9._/-]{1,60}")]
Gigabytes = Annotated[str, matches(r"[1-9][0-9]{0,11} ?([Gg][Bb])?")]
TagKey = Annotated[str, matches(r"(?!aws:)[A-Za-z0-9 /_.:=+@-]{1,128}")]
TagValue = Annotated[str, matches(r"[A-Za-z0-9 /_.:=+@-]{0,256}")]
Tags = Annotated[dict[TagKey, TagValue], length(0, TAGS_MAX)]


@closed
class _Capacity(TypedDict, total=False):
    cpu: Required[Annotated[str, matches(r"[1-9][0-9]{0,9} ?(vCPU|vcpu|VCPU)?")]]
    memory: Required[Gigabytes]
    disk: Gigabytes


@closed
class _Switch(TypedDict, total=False):
    enabled: bool


@closed
class _AutoStop(_Switch, total=False):
    idleTimeoutMinutes: Annotated[int, between(1, 10_080)]


@closed
class _Scheduler(TypedDict, total=False):
    maxConcurrentRuns: Annotated[int, between(1, 1000)]
    queueTimeoutMinutes: Annotated[int, between(15, 720)]


@closed
class _Configuration(TypedDict, total=False):
    classification: Required[Annotated[str, _only("spark-defaults")]]
    properties: Annotated[dict[str, Annotated[str, length(0, 1024)]], length(0, 100)]
    configurations: Annotated[list[Any], _only([])]


@closed
class _S3Monitoring(TypedDict, total=False):
    logUri: Annotated[str, matches(r"s3://[a-z0-9][a-z0-9.-]{1,62}(/[^\x00-\x1f]{0,700})?")]


@closed
class _Monitoring(TypedDict, total=False):
    s3MonitoringConfiguration: _S3Monitoring
    managedPersistenceMonitoringConfiguration: _Switch
    cloudWatchLoggingConfiguration: Disabled
    prometheusMonitoringConfiguration: Disabled


class ApplicationSettings(TypedDict, total=False):
    """The members of an application that an update can change, apart from the release."""

    name: Annotated[str, matches(r"[A-Za-z0-9._/#-]{1,64}")]
    architecture: Annotated[str, _only("X86_64")]
    maximumCapacity: _Capacity
    autoStartConfiguration: _Switch
    autoStopConfiguration: _AutoStop
    schedulerConfiguration: _Scheduler
    runtimeConfiguration: Annotated[list[_Configuration], length(0, 100)]
    monitoringConfiguration: _Monitoring


class _ApplicationRequest(ApplicationSettings, total=False):
    clientToken: Required[ClientToken]
    initialCapacity: Disabled
    networkConfiguration: Disabled
    imageConfiguration: Disabled
    workerTypeSpecifications: Disabled
    interactiveConfiguration: Disabled
    diskEncryptionConfiguration: Disabled
    identityCenterConfiguration: Disabled
    jobLevelCostAllocationConfiguration: Disabled


@closed
class CreateApplication(_ApplicationRequest, total=False):
    """The body of CreateApplication."""

    releaseLabel: Required[ReleaseLabel]
    type: Required[Annotated[str, check(_check_spark)]]
    tags: Tags


@closed
class UpdateApplication(_ApplicationRequest, total=False):
    """The body of UpdateApplication."""

    releaseLabel: ReleaseLabel


@closed
class _SparkSubmit(TypedDict, total=False):
    entryPoint: Required[Annotated[str, length(1, 4096)]]
    entryPointArguments: Annotated[list[str], length(0, 1024), check(_check_arguments)]
    sparkSubmitParameters: Annotated[str, length(1, 102_400)]


@closed
class _JobDriver(TypedDict):
    sparkSubmit: _SparkSubmit


@closed
class _Overrides(TypedDict, total=False):
    applicationConfiguration: Annotated[list[_Configuration], length(0, 100)]
    monitoringConfiguration: _Monitoring


@closed
class _RetryPolicy(TypedDict, total=False):
    maxAttempts: Annotated[int, _only(1)]


@closed
class StartJobRun(TypedDict, total=False):
    """The body of StartJobRun."""

    clientToken: Required[ClientToken]
    executionRoleArn: Required[Annotated[str, matches(r"arn:aws:iam::[0-9]{12}:role/[!-~]{1,600}")]]
    jobDriver: Required[_JobDriver]
    name: Annotated[str, length(1, 256), matches(r".*\S.*")]
    configurationOverrides: _Overrides
    executionTimeoutMinutes: Annotated[int, between(0, 1_000_000)]
    mode: Annotated[Literal["BATCH", "STREAMING"], _only("BATCH")]
    retryPolicy: _RetryPolicy
    flexExecution: Disabled
    tags: Tags


@closed
class TagResource(TypedDict):
    """The body of TagResource."""

    tags: Tags


def body_of(call: ApiRequest, body_type: Any) -> JsonObject:
    """Return the validated body of a request, or raise Fault 400."""
    try:
        body: JsonObject = validate(
            decode_body(call.request, call.request.context[BODY]), body_type
        )
    except InvalidField as error:
        if error.kind == "unknown":
            raise bad_request(f"The member {path_text(error.path)} is not supported.") from None
        raise
    return body


def spark_defaults(*configurations: JsonObject) -> dict[str, str]:
    """Merge the properties of `spark-defaults` configurations. Later ones override earlier ones."""
    return {
        name: value
        for configuration in configurations
        for name, value in configuration.get("properties", {}).items()
    }
