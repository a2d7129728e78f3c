"""Storage classes: which ones stand for a storage policy of this cloud, and which an object has. Pure.

An operator maps classes to policies (`storage_classes` in the cloud's configuration), and objects of such a class lie in its policy. Those
of `STANDARD`, and of every class that has no policy of its own, lie in that of their bucket. All say the class that they were given: programs compare it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from core.errors import Refused
from core.http.server import header_text
from proxy.s3.errors import S3Error
from ring.policy import Policy
from store.record import STORAGE_CLASS

HEADER = "x-amz-storage-class"
STANDARD = "STANDARD"
# classes that may be read at any time; the others are archives, whose objects have to be restored first
IMMEDIATE = (
    STANDARD,
    "REDUCED_REDUNDANCY",
    "STANDARD_IA",
    "INTELLIGENT_TIERING",
    "ONEZONE_IA",
    "GLACIER_IR",
)

# where objects may move by themselves, as Amazon documents it: only to what is meant for fewer reads
_ONWARD = ("STANDARD_IA", "INTELLIGENT_TIERING", "ONEZONE_IA", "GLACIER_IR")
ONWARD = {
    STANDARD: _ONWARD,
    "REDUCED_REDUNDANCY": _ONWARD,
    "STANDARD_IA": _ONWARD[1:],
    "INTELLIGENT_TIERING": _ONWARD[2:],
}

Policies = Mapping[str, str]  # names of storage policies, by class


def checked(configured: Policies, policies: Sequence[Policy]) -> Policies:
    """The configured classes. Raises Refused("BadStorageClass") for one that cannot be mapped, or to no policy of the ring."""
    known = {name.lower() for policy in policies for name in (policy.name, *policy.aliases)}
    for name, policy in configured.items():
        if name == STANDARD:
            text = "STANDARD has no storage policy of its own: it is that of the bucket"
        elif name not in IMMEDIATE:
            text = f"{name!r} is no storage class that can be mapped: {', '.join(IMMEDIATE[1:])}"
        elif policy.lower() not in known:
            names = ", ".join(one.name for one in policies)
            text = f"{name} is mapped to {policy!r}, but the storage policies are {names}"
        else:
            continue
        raise Refused("BadStorageClass", f"storage_classes in config.json: {text}")
    return configured


def invalid(name: str) -> S3Error:
    """There is no such class here."""
    return S3Error("InvalidStorageClass", fields=(("StorageClassRequested", name),))


def asked(headers: Mapping[bytes, bytes]) -> dict[str, str]:
    """What a new object keeps of its class: nothing of the usual one. Raises InvalidStorageClass."""
    value = headers.get(HEADER.encode())
    if value is None:
        return {}
    name = header_text(value)
    if name not in IMMEDIATE:
        raise invalid(name)
    return {} if name == STANDARD else {STORAGE_CLASS: name}


def class_of(attributes: Mapping[str, str]) -> str:
    """The class of an object, as documents name it."""
    return attributes.get(STORAGE_CLASS, STANDARD)


def onward(now: str, wanted: Iterable[str]) -> str:
    """Of the classes that an object of one is to have, the one for the fewest reads; "" when it stays where it is."""
    return max(set(wanted).intersection(ONWARD.get(now, ())), key=_ONWARD.index, default="")


def policy_of(attributes: Mapping[str, str], classes: Policies) -> str:
    """The storage policy of an object with these attributes, "" for that of its bucket."""
    return classes.get(class_of(attributes), "")


def policy_of_copy(
    source: Mapping[str, str], copy: Mapping[str, str], classes: Policies
) -> str | None:
    """The same for the copy of an object; None where no class has a say, so that it may name the same bytes."""
    wanted = policy_of(copy, classes)
    return wanted if wanted or policy_of(source, classes) else None
