"""Enforcement of container and account quotas for both APIs.

Administrators and owners set quotas through Swift (`proxy.swift.quota`), and they apply to every
upload path. Container quotas and the quotas of small accounts are checked against fresh statistics.

An upload to an account with more than `EXACT_CONTAINERS_MAX` containers is checked against an
estimate (`proxy.usage_estimate`), which a background scan corrects. No upload waits for that scan.

An account's quotas, and their absence, are cached for one second. A container quota applies as soon
as it has been set, like every other setting of a container.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Mapping
from typing import NamedTuple

from core.errors import NotFound, Refused, RingstackError, Unavailable
from core.limits import PUT_BYTES_MAX
from proxy.usage_estimate import AccountUsage, Usage, UsageEstimate
from store.contract import Store
from store.record import ContainerPage, ListQuery

log = logging.getLogger("ringstack.proxy")

SETTINGS_TTL_US = 1_000_000
CACHED_MAX = 10_000
EXACT_CONTAINERS_MAX = 32
ESTIMATES_MAX = 1000  # Accounts. The estimate of the least recently written account is dropped.
SCAN_PAGE = 500  # Containers per step of a scan. Requests are served between the steps.
RECOUNTS_MAX = 8  # Other containers that one upload may recount.
EXCEEDED = "Upload exceeds quota."
EXCEEDED_POLICY = "Upload exceeds policy quota."
BYTES = "swift:quota-bytes"
COUNT = "swift:quota-count"
META_BYTES = "meta:quota-bytes"
META_COUNT = "meta:quota-count"
POLICY = "-policy-"


class QuotaExceeded(Refused):
    """Error raised when an upload would exceed a quota."""

    def __init__(self, message: str) -> None:
        super().__init__("QuotaExceeded", message)


class _Upload(NamedTuple):
    """The arguments of one quota check."""

    account: str
    container: str
    size: int | None
    part: bool
    now_us: int


class _Limit(NamedTuple):
    """A quota in bytes and objects, each None if unlimited.

    `policy` restricts an account quota to the containers with that storage policy ID.
    """

    size_bytes: int | None
    objects: int | None
    policy: int | None = None


class _Settings(NamedTuple):
    """A container's storage policy ID and attributes, and the account quotas that apply to it."""

    read_us: int
    policy: int
    account_limits: tuple[_Limit, ...]
    attributes: Mapping[str, str]


class Quotas:
    """Quota checker for a store's containers and accounts."""

    def __init__(self, store: Store) -> None:
        self._store = store
        # Only containers without a container quota are cached.
        self._settings: dict[tuple[str, str], _Settings] = {}
        self._estimates: dict[str, UsageEstimate] = {}
        self._scans: dict[str, asyncio.Task[bool]] = {}

    async def remaining_bytes(
        self, account: str, container: str, size: int | None, *, now_us: int, part: bool = False
    ) -> int | None:
        """Admit an upload, and return the bytes that it may store or None if no quota limits them.

        `size` is the upload size in bytes, or None if unknown. Set `part` for a part of a multipart
        upload. The parts of unfinished uploads then count as used space, for both the container
        quota and the account quota.

        Raises:
            QuotaExceeded: The upload exceeds a quota.
            NotFound: The container is missing.
            Unavailable: The usage cannot be counted.
        """
        settings = self._settings.get((account, container))
        if (
            settings is not None
            and 0 <= now_us - settings.read_us < SETTINGS_TTL_US
            and settings.attributes == await self._store.container_attributes(account, container)
        ):
            if not settings.account_limits:
                return None
            upload = _Upload(account, container, size, part, now_us)
            estimate = self._estimate_of(account)
            if estimate is not None and _suffices(estimate, settings, upload):
                return self._admit(estimate, settings, upload)
        return await self._check_afresh(_Upload(account, container, size, part, now_us))

    async def _check_afresh(self, upload: _Upload) -> int | None:
        """Check an upload against the current quotas and the current usage of its container."""
        account, container = key = upload.account, upload.container
        record = await self._store.get_container(account, container)
        limits = self._account_limits(await self._store.account_attributes(account), record.policy)
        settings = _Settings(upload.now_us, record.policy, limits, record.attributes)
        own_limit = _Limit(
            _limit_of(record.attributes, META_BYTES), _limit_of(record.attributes, META_COUNT)
        )
        self._settings.pop(key, None)
        usage, remaining = None, None
        if _is_limited(own_limit):
            usage = await self._count(account, container, with_parts=upload.part)
            remaining = _remaining(own_limit, usage, upload)
        else:
            if len(self._settings) >= CACHED_MAX:
                self._settings.clear()
            self._settings[key] = settings
        if not limits:
            return remaining
        return _smallest(remaining, await self._check_account(settings, upload, usage))

    def _account_limits(self, attributes: Mapping[str, str], policy: int) -> tuple[_Limit, ...]:
        """Return the account quotas that apply to a container with the given storage policy."""
        if not attributes:
            return ()
        names = [candidate.name for candidate in self._store.policies if candidate.id == policy]
        suffix = POLICY + (names[0] if names else str(policy)).lower()
        size_bytes = _smallest(_limit_of(attributes, META_BYTES), _limit_of(attributes, BYTES))
        limits = (
            _Limit(size_bytes, _limit_of(attributes, COUNT)),
            _Limit(
                _limit_of(attributes, BYTES + suffix), _limit_of(attributes, COUNT + suffix), policy
            ),
        )
        return tuple(filter(_is_limited, limits))

    async def _count(self, account: str, container: str, *, with_parts: bool) -> Usage:
        info = await self._store.count_container(account, container)
        parts = await self._store.part_bytes(account, container) if with_parts else {}
        return Usage(info.object_count, info.bytes_used, parts.get(container, 0))

    async def _check_account(
        self, settings: _Settings, upload: _Upload, container_usage: Usage | None
    ) -> int | None:
        """Check the account quotas. `container_usage` is given if it has just been counted."""
        account, container = upload.account, upload.container
        estimate = self._estimate_of(account)
        if estimate is None:
            page = await self._store.list_containers(account, ListQuery(limit=EXACT_CONTAINERS_MAX))
            usage = AccountUsage()
            has_parts = upload.part and not page.truncated
            _add_page(usage, page, await self._store.part_bytes(account) if has_parts else {})
            if not page.truncated:
                return _remaining_in_account(usage, settings, upload)
            if len(self._estimates) >= ESTIMATES_MAX:
                del self._estimates[next(iter(self._estimates))]
            estimate = self._estimates.setdefault(account, UsageEstimate(usage))
        with_parts = upload.part or estimate.has_parts(container)
        if container_usage is None or with_parts != upload.part:
            container_usage = await self._count(account, container, with_parts=with_parts)
        estimate.record_count(container, settings.policy, container_usage)
        if _must_await_scan(estimate, settings, upload):
            await self._await_scan(estimate, upload)
        if not _suffices(estimate, settings, upload):
            await self._recount_recent(account, estimate)
        return self._admit(estimate, settings, upload)

    # -- Large accounts ---------------------------------------------------------------------------

    def _estimate_of(self, account: str) -> UsageEstimate | None:
        """Return an account's estimate, if any, and mark it as the most recently used."""
        estimate = self._estimates.pop(account, None)
        if estimate is not None:
            self._estimates[account] = estimate
        return estimate

    def _admit(self, estimate: UsageEstimate, settings: _Settings, upload: _Upload) -> int | None:
        """Check an upload against an estimate, add it to the estimate and start a due scan."""
        try:
            remaining = _remaining_in_account(estimate.usage, settings, upload)
        except QuotaExceeded:
            estimate.request_scan()  # Deletions in other containers may have freed space.
            self._start_scan_if_due(estimate, settings, upload)
            raise
        # The scan starts first, because it may miss this upload.
        self._start_scan_if_due(estimate, settings, upload)
        estimate.record_upload(upload.container, settings.policy, upload.size, part=upload.part)
        return remaining

    async def _recount_recent(self, account: str, estimate: UsageEstimate) -> None:
        """Replace the estimates of the most recently written containers with their statistics."""

        async def recount(container: str, policy: int) -> None:
            usage = Usage()
            with contextlib.suppress(NotFound):
                with_parts = estimate.has_parts(container)
                usage = await self._count(account, container, with_parts=with_parts)
            estimate.record_count(container, policy, usage)

        estimate.has_unsized_upload = False
        await asyncio.gather(*(recount(*entry) for entry in estimate.uncounted(RECOUNTS_MAX)))

    def _start_scan_if_due(
        self, estimate: UsageEstimate, settings: _Settings, upload: _Upload
    ) -> None:
        for limit in settings.account_limits:
            if estimate.has_grown_by_share_of(limit.size_bytes, limit.objects):
                estimate.request_scan()
        if upload.account not in self._scans and estimate.is_scan_due(upload.now_us):
            self._start_scan(estimate, upload)

    async def _await_scan(self, estimate: UsageEstimate, upload: _Upload) -> None:
        """Wait for a scan, which concurrent uploads share. Raise Unavailable if it fails."""
        if upload.account not in self._scans:
            self._start_scan(estimate, upload)
        if not await asyncio.shield(self._scans[upload.account]):
            raise Unavailable("UsageUnknown", "the account's usage cannot be counted; try again")

    def _start_scan(self, estimate: UsageEstimate, upload: _Upload) -> None:
        estimate.begin_scan(upload.now_us)
        self._scans[upload.account] = asyncio.create_task(self._scan(upload.account, estimate))

    async def _scan(self, account: str, estimate: UsageEstimate) -> bool:
        """Base the account's estimate on the statistics of every container; False on failure."""
        usage, marker, containers = AccountUsage(), "", 0
        try:
            part_bytes = await self._store.part_bytes(account)
            while True:
                query = ListQuery(marker=marker, limit=SCAN_PAGE)
                page = await self._store.list_containers(account, query)
                _add_page(usage, page, part_bytes)
                containers += len(page.rows)
                if not page.truncated:
                    break
                marker = page.rows[-1].name
        except RingstackError as error:
            log.warning("the usage scan of %s will be retried: %s", account, error.message)
            estimate.request_scan()
            return False
        finally:
            del self._scans[account]
        estimate.finish_scan(usage, containers)
        if containers <= EXACT_CONTAINERS_MAX:
            self._estimates.pop(account, None)
        return True

    def invalidate(self, account: str, container: str = "") -> None:
        """Invalidate the cached settings after a metadata change.

        A change to an account affects all its containers.
        """
        if container:
            self._settings.pop((account, container), None)
            return
        self._settings.clear()
        if account in self._estimates:  # It lacks the uploads to which no quota applied.
            self._estimates[account].request_scan()


def _add_page(usage: AccountUsage, page: ContainerPage, part_bytes: Mapping[str, int]) -> None:
    for name, info in page.rows:
        if info is not None:
            counted = Usage(info.object_count, info.bytes_used, part_bytes.get(name, 0))
            usage.replace(name, info.record.policy, counted)


def _must_await_scan(estimate: UsageEstimate, settings: _Settings, upload: _Upload) -> bool:
    size = PUT_BYTES_MAX if upload.size is None else upload.size
    return any(
        estimate.must_await_scan(size, limit.size_bytes, limit.objects, upload.now_us)
        for limit in settings.account_limits
    )


def _suffices(estimate: UsageEstimate, settings: _Settings, upload: _Upload) -> bool:
    """Return True if an upload can be admitted on the estimate, without any recount."""
    if upload.size is None or estimate.has_unsized_upload:
        return False
    if _must_await_scan(estimate, settings, upload):
        return False
    try:
        _remaining_in_account(estimate.usage, settings, upload)
    except QuotaExceeded:
        return False
    return True


def _remaining_in_account(usage: AccountUsage, settings: _Settings, upload: _Upload) -> int | None:
    limits = settings.account_limits
    return _smallest(*(_remaining(limit, usage.total(limit.policy), upload) for limit in limits))


def _remaining(limit: _Limit, usage: Usage, upload: _Upload) -> int | None:
    """Return the bytes left under a quota, or None if it limits only the object count.

    Raises:
        QuotaExceeded: The upload exceeds the quota.
    """
    message = EXCEEDED if limit.policy is None else EXCEEDED_POLICY
    if limit.objects is not None and usage.objects >= limit.objects:
        raise QuotaExceeded(message)
    if limit.size_bytes is None:
        return None
    left = limit.size_bytes - usage.size_bytes - (usage.part_bytes if upload.part else 0)
    if (upload.size or 0) > left:
        raise QuotaExceeded(message)
    return left


def _smallest(*numbers: int | None) -> int | None:
    return min((number for number in numbers if number is not None), default=None)


def _is_limited(limit: _Limit) -> bool:
    return limit.size_bytes is not None or limit.objects is not None


def _limit_of(attributes: Mapping[str, str], key: str) -> int | None:
    """Return a quota from the attributes, or None if it is not set."""
    text = attributes.get(key, "")
    return int(text) if text.isascii() and text.isdigit() else None
