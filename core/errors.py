"""The exception hierarchy, which indicates the cause of an error and the response. Pure.

There are four families, which are translated to protocol errors only at the API boundary:

- `Refused`: the caller's fault; do not retry.
- `Unavailable`: retry elsewhere or later.
- `Corrupt`: quarantine the data that was read.
- `Bug`: stop the process.

Every error carries a stable code and an actionable message.
"""

from __future__ import annotations

from typing import TypeVar

E = TypeVar("E", bound=BaseException)


def copy_error(error: E) -> E:
    """Return a copy of a stored exception, to be raised again.

    Raising the same object repeatedly would accumulate traceback frames and keep their variables in
    memory.
    """
    fresh = type(error).__new__(type(error), *error.args)
    vars(fresh).update(vars(error))
    return fresh


class RingstackError(Exception):
    """Base class of all errors, with a stable `code` and a human-readable `message`."""

    def __init__(self, code: str, message: str = "") -> None:
        super().__init__(message or code)
        self.code = code
        self.message = message or code


class Refused(RingstackError):
    """The request cannot be carried out, and retrying it will not help."""


class NotFound(Refused):
    """The resource does not exist: it never did, was deleted or has expired."""


class Conflict(Refused):
    """The resource's state forbids the change: it exists, is not empty or is in use."""


class Forbidden(Refused):
    """The caller is not permitted to perform the operation."""


class OverQuota(Refused):
    """A request would raise the usage of a resource above its limit.

    `others` holds the errors for further resources that the same request would exceed.
    """

    def __init__(self, resource: str, requested: int, used: int, limit: int) -> None:
        super().__init__(
            "OverQuota",
            f"Quota exceeded for {resource}: requested {requested}, but already used {used} of "
            f"{limit}. Delete unused resources, or request a higher limit from an administrator.",
        )
        self.resource, self.requested, self.used, self.limit = resource, requested, used, limit
        self.others: list[OverQuota] = []


class PreconditionFailed(Refused):
    """The condition of a conditional request, such as an expected ETag, is not met.

    The condition was evaluated against a confirmed record, and not a possibly stale replica.
    """


class Unavailable(RingstackError):
    """Too few healthy replicas responded in time; nothing is guaranteed, retry later."""


class UnknownOutcome(Unavailable):
    """A change was sent and may or may not take effect; only a later read shows which."""


class Full(Unavailable):
    """No device has free space for the data (507); reads still work."""


class Stale(Unavailable):
    """The replicas rejected a request because its index range has since been fenced.

    Each fencing raises the range's stage counter, and `stage` is the replicas' current value. The
    caller must reload the container's settings and retry.
    """

    def __init__(self, stage: int) -> None:
        super().__init__("Fenced", f"the range is fenced at stage {stage}")
        self.stage = stage


class Moved(Unavailable):
    """The caller's ring is outdated, because the range has moved to other replicas.

    The caller must fetch the ring epoch with the number `epoch` and retry.
    """

    def __init__(self, epoch: int) -> None:
        super().__init__("Moved", f"the replicas of the range have changed by epoch {epoch}")
        self.epoch = epoch


class Corrupt(RingstackError):
    """Data failed verification; it is quarantined and another copy is used."""


class Bug(RingstackError):
    """An internal invariant is broken, so the process stops instead of guessing."""


def describe(error: BaseException) -> str:
    """Return the text of an exception, or a description of its type if that is empty.

    Timeouts and several connection errors have no text. `error or "..."` does not detect that,
    because every exception is truthy.
    """
    fallback = "timed out" if isinstance(error, TimeoutError) else type(error).__name__
    return str(error).strip() or fallback


def failure_reason(status: int, stderr: str) -> str:
    """Return why a subprocess failed: the end of its error output, and its exit status."""
    ending = f"killed by signal {-status}" if status < 0 else f"exit status {status}"
    return f"{stderr.strip()[-500:] or 'no error output'} ({ending})"
