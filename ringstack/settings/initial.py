"""The initial credentials, users and buckets that an operator requests through variables.

Every variable has a second form with the suffix `_FILE`, which names a file with the value. No
error message contains a secret. See docs/guides/container.md.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import MutableMapping
from pathlib import Path
from typing import Annotated

import msgspec

from core.errors import Conflict, Refused

DOCUMENT, BUCKETS = "RINGSTACK_INITIAL", "RINGSTACK_BUCKETS"
ADMIN_VARIABLES = {
    key: f"RINGSTACK_ADMIN_{key.upper()}" for key in ("access_key", "secret_key", "password")
}
_NAMES = (DOCUMENT, BUCKETS, *ADMIN_VARIABLES.values())
# The variables of `ringstack up` that are not settings.
VARIABLES = (*_NAMES, *(f"{name}_FILE" for name in _NAMES), "RINGSTACK_PROFILE")
FILE_CHARS_MAX = 1 << 20
ACCESS_KEY = re.compile(r"[\w.-]{3,128}", re.ASCII)
SECRET_CHARS = range(16, 129)
DISTINCT_CHARS_MIN = 7
GUESSABLE = ("minioadmin", "password", "changeme", "examplekey", "123456789")
BucketName = Annotated[str, msgspec.Meta(pattern=r"\A[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]\Z")]


class Admin(msgspec.Struct, forbid_unknown_fields=True):
    """The administrator's credentials. Ringstack generates those that are None."""

    access_key: str | None = None
    secret_key: str | None = None
    password: str | None = None


class Bucket(msgspec.Struct, forbid_unknown_fields=True):
    """A bucket of the administrator's project. `policy` is a bucket policy in JSON."""

    name: BucketName
    versioned: bool = False
    public: bool = False
    policy: str = ""


class User(msgspec.Struct, forbid_unknown_fields=True):
    """An IAM user of the administrator's project.

    Attributes:
        read: The buckets whose objects the user may list and read.
        write: The buckets whose objects the user may also write and delete.
        policy: A further identity policy in JSON.
    """

    name: Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z0-9_+=,.@-]{1,64}\Z")]
    access_key: str
    secret_key: str = ""
    secret_key_file: str = ""
    read: list[BucketName] = []
    write: list[BucketName] = []
    policy: str = ""


class Initial(msgspec.Struct, forbid_unknown_fields=True):
    """The contents of the TOML document, merged with the other variables."""

    admin: Admin = msgspec.field(default_factory=Admin)
    buckets: list[Bucket] = []
    users: list[User] = []


def take_initial(environment: MutableMapping[str, str]) -> Initial:
    """Parse the variables and remove them, so that no child process inherits the secrets.

    Raises:
        Refused: A file is unreadable, a value is invalid, or a secret is weak.
        Conflict: A value, name or access key is given twice.
    """
    try:
        initial = msgspec.convert(tomllib.loads(_take(environment, DOCUMENT) or ""), Initial)
    except (tomllib.TOMLDecodeError, msgspec.ValidationError) as error:
        raise Refused("BadInitial", f"the document of {DOCUMENT} is invalid: {error}") from None
    for key, variable in ADMIN_VARIABLES.items():
        if (value := _take(environment, variable)) is not None:
            if getattr(initial.admin, key) is not None:
                raise Conflict("GivenTwice", f"set either {variable} or admin.{key}, not both")
            setattr(initial.admin, key, value)
    entries = (_take(environment, BUCKETS) or "").replace(",", " ").split()
    initial.buckets += map(_parse_bucket, entries)
    for user in initial.users:
        if bool(user.secret_key) == bool(user.secret_key_file):
            text = f"the initial user {user.name} needs either secret_key or secret_key_file"
            raise Refused("BadInitial", text)
        user.secret_key = user.secret_key or _read(user.secret_key_file, "secret_key_file")
    _check(initial)
    return initial


def _take(environment: MutableMapping[str, str], name: str) -> str | None:
    value, path = environment.pop(name, None), environment.pop(f"{name}_FILE", None)
    if value is not None and path is not None:
        raise Conflict("GivenTwice", f"set either {name} or {name}_FILE, not both")
    return value if path is None else _read(path, f"{name}_FILE")


def _read(path: str, source: str) -> str:
    try:
        with Path(path).open(encoding="utf-8") as file:
            if len(text := file.read(FILE_CHARS_MAX + 1)) <= FILE_CHARS_MAX:
                return text.rstrip("\r\n")
        reason = "it is larger than 1 MiB"
    except OSError as error:
        reason = f"{error.strerror}; check its path, and that this user may read it"
    except ValueError:
        reason = "it is not UTF-8 text"
    raise Refused("BadInitial", f"cannot read the file {path}, which {source} names: {reason}")


def _parse_bucket(entry: str) -> Bucket:
    name, *flags = entry.split(":")
    try:
        return msgspec.convert({"name": name, **dict.fromkeys(flags, True)}, Bucket)
    except msgspec.ValidationError:
        text = "use NAME[:versioned][:public], with a name of 3 to 63 characters from a-z0-9.-"
        raise Refused("BadInitial", f"{BUCKETS} has the invalid entry {entry!r}: {text}") from None


def _check(initial: Initial) -> None:
    admin = initial.admin
    pairs = [(f"the user {user.name}", user.access_key, user.secret_key) for user in initial.users]
    if admin.access_key is not None and admin.secret_key is not None:
        pairs.append(("the administrator", admin.access_key, admin.secret_key))
    elif (admin.access_key, admin.secret_key) != (None, None):
        names = ADMIN_VARIABLES["access_key"], ADMIN_VARIABLES["secret_key"]
        raise Refused("BadInitial", f"set both {' and '.join(names)}, or neither")
    access_keys = [access_key for _, access_key, _ in pairs]
    for owner, access_key, secret_key in pairs:
        if not ACCESS_KEY.fullmatch(access_key):
            text = "must have 3 to 128 letters, digits, dots, dashes or underscores"
            raise Refused("BadInitial", f"the access key of {owner} {text}")
        _check_strength(f"the secret key of {owner}", secret_key, access_keys)
    if admin.password is not None:
        _check_strength("the password of the administrator", admin.password, access_keys)
    if len({secret_key for _, _, secret_key in pairs}) < len(pairs):
        raise Conflict("GivenTwice", "two initial access keys have the same secret key")
    for kind, values in (
        ("access key", access_keys),
        ("user", [user.name.lower() for user in initial.users]),
        ("bucket", [bucket.name for bucket in initial.buckets]),
    ):
        if repeated := [value for value in values if values.count(value) > 1]:
            raise Conflict("GivenTwice", f"the initial {kind} {repeated[0]} is given twice")
    for bucket in initial.buckets:
        if bucket.public and bucket.policy:
            raise Conflict("GivenTwice", f"give the bucket {bucket.name} either public or policy")


def _check_strength(label: str, secret: str, access_keys: list[str]) -> None:
    if len(secret) not in SECRET_CHARS or not (secret.isascii() and secret.isprintable()):
        problem = "must have 16 to 128 printable ASCII characters"
    elif (
        len(set(secret)) < DISTINCT_CHARS_MIN
        or secret in access_keys
        or any(word in secret.lower() for word in GUESSABLE)
    ):
        problem = "is easy to guess"
    else:
        return
    raise Refused("WeakSecret", f"{label} {problem}: generate one with `openssl rand -hex 16`")
