"""S3 storage classes and their mapping to storage policies. Pure.

An operator maps classes to policies with `storage_classes` in the configuration. Objects of
`STANDARD` or an unmapped class use their bucket's policy. Every object reports the class that it
was given, because clients compare it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from core.errors import Refused
from core.http.server import header_text
from proxy.s3.protocol.errors import S3Error
from ring.policy import Policy
from store.record import STORAGE_CLASS

HEADER = "x-amz-storage-class"
STANDARD = "STANDARD"
# Classes that are readable at any time. The others are archive classes, whose objects must be
# restored first.
IMMEDIATE = (
    STANDARD,
    "REDUCED_REDUNDANCY",
    "STANDARD_IA",
    "INTELLIGENT_TIERING",
    "ONEZONE_IA",
    "GLACIER_IR",
)

# Allowed lifecycle transitions. As Amazon documents, objects move only to classes for less frequent
# access.
_COLDER_CLASSES = ("STANDARD_IA", "INTELLIGENT_TIERING", "ONEZONE_IA", "GLACIER_IR")
TRANSITIONS = {
    STANDARD: _COLDER_CLASSES,
    "REDUCED_REDUNDANCY": _COLDER_CLASSES,
    "STANDARD_IA": _COLDER_CLASSES[1:],
    "INTELLIGENT_TIERING": _COLDER_CLASSES[2:],
}

PolicyByClass = Mapping[str, str]  # Storage policy names by class.


def validate_mapping(configured: PolicyByClass, policies: Sequence[Policy]) -> PolicyByClass:
    """Validate and return the configured mapping of classes to policies.

    Raises:
        Refused: A class cannot be mapped, or its policy is not in the ring (BadStorageClass).
    """
    policy_names = {name.lower() for policy in policies for name in (policy.name, *policy.aliases)}
    for name, policy in configured.items():
        if name == STANDARD:
            text = "STANDARD cannot be mapped: it always uses the storage policy of the bucket"
        elif name not in IMMEDIATE:
            text = (
                f"{name!r} is not a storage class that can be mapped; valid classes: "
                f"{', '.join(IMMEDIATE[1:])}"
            )
        elif policy.lower() not in policy_names:
            names = ", ".join(candidate.name for candidate in policies)
            text = f"{name} is mapped to {policy!r}, but the storage policies are {names}"
        else:
            continue
        raise Refused("BadStorageClass", f"the setting storage_classes is invalid: {text}")
    return configured


def invalid(name: str) -> S3Error:
    """Return the error for an unsupported storage class."""
    return S3Error("InvalidStorageClass", fields=(("StorageClassRequested", name),))


def requested_class(headers: Mapping[bytes, bytes]) -> dict[str, str]:
    """Return the attributes that store the storage class requested for a new object.

    The result is empty for STANDARD, which is the default. Raise InvalidStorageClass for an
    unsupported class.
    """
    value = headers.get(HEADER.encode())
    if value is None:
        return {}
    name = header_text(value)
    if name not in IMMEDIATE:
        raise invalid(name)
    return {} if name == STANDARD else {STORAGE_CLASS: name}


def class_of(attributes: Mapping[str, str]) -> str:
    """Return the name of an object's storage class."""
    return attributes.get(STORAGE_CLASS, STANDARD)


def transition_target(current_class: str, due_classes: Iterable[str]) -> str:
    """Return the coldest due class that `current_class` may transition to, or "" if none."""
    return max(
        set(due_classes).intersection(TRANSITIONS.get(current_class, ())),
        key=_COLDER_CLASSES.index,
        default="",
    )


def policy_of(attributes: Mapping[str, str], classes: PolicyByClass) -> str:
    """Return the storage policy of an object's storage class, or "" to use the bucket's."""
    return classes.get(class_of(attributes), "")


def policy_of_copy(
    source: Mapping[str, str], copy: Mapping[str, str], classes: PolicyByClass
) -> str | None:
    """Return the storage policy for a copy.

    Return None if neither class has a policy, so that the copy may share the source's blobs.
    """
    policy = policy_of(copy, classes)
    return policy if policy or policy_of(source, classes) else None
