"""Tests of every mutation against versioning, archives, locks, denies and quotas."""

from __future__ import annotations

import ast
import asyncio
import copy
import sys
from pathlib import Path

import pytest

import proxy
from proxy.s3.operations import control
from proxy.s3.operations.expiration import LifecycleWorker
from proxy.s3.protocol.route import OPERATIONS
from proxy.swift import app as swift_app
from store import object_lock
from store.contract import Store
from store.record import ListQuery
from tests.unit.proxy.callers import OWNER_ACCOUNT
from tests.unit.proxy.harness import Harness, deny, object_name
from tests.unit.proxy.mutation_setup import ORIGINAL, prepare
from tests.unit.proxy.mutations import MUTATIONS

VERSIONED = {"versioning": "enabled"}
LOCKING = {**VERSIONED, object_lock.BUCKET: "{}"}
REJECTED = {401, 403}
each_mutation = pytest.mark.parametrize("name", MUTATIONS)


def advance_past_expiry(cloud: Harness) -> None:
    """Let every expiry pass, apply the lifecycle rules, and drop the caches."""
    cloud.elapsed_us += 3 * object_lock.DAY_US
    cloud.run(
        LifecycleWorker(cloud.env, cloud.store).run_pass(cloud.env.wall_us() + cloud.elapsed_us)
    )
    cloud.rebuild_apis()


def assert_normal_status(name: str, status: int) -> None:
    """Guard against rows that pass only because their request is malformed."""
    expected = MUTATIONS[name].versioned
    assert status == expected if expected else status < 300


@each_mutation
def test_the_request_is_valid(cloud, name):
    assert_normal_status(name, MUTATIONS[name].send(prepare(cloud, LOCKING)))


@each_mutation
@pytest.mark.parametrize("null_version", [False, True])
def test_versioning_keeps_the_content_of_a_version(cloud, name, null_version):
    state = prepare(cloud, {} if null_version else VERSIONED, VERSIONED)
    MUTATIONS[name].send(state)
    advance_past_expiry(cloud)
    if not name.endswith("suspend"):  # A later write must not drop an expired version either.
        assert cloud.s3("PUT", "bkt/k", body=b"later").status == 200
    reply = cloud.s3("GET", f"bkt/k?versionId={state.version}")
    assert reply.status == 404 if MUTATIONS[name].purges else reply.body == ORIGINAL


@each_mutation
@pytest.mark.parametrize("mode", ["stack", "history"])
def test_an_archive_receives_the_replaced_object(cloud, name, mode):
    mutation = MUTATIONS[name]
    state = prepare(cloud, after={"swift:archive": f"{mode}/src"})
    status = mutation.send(state)
    archived = cloud.run(
        cloud.memory.list_objects(OWNER_ACCOUNT, "src", ListQuery(prefix="001k/"))
    ).rows
    bodies = [cloud.swift("GET", f"src/{row.name}").body for row in archived]
    bodies.append(cloud.swift("GET", "bkt/k?multipart-manifest=get").body)
    pops_stack = mode == "stack" and mutation.actions == "DeleteObject"
    if mutation.purges or pops_stack:
        assert status < 300
    else:
        assert ORIGINAL in bodies


@each_mutation
@pytest.mark.parametrize("kind", ["retention", "legal hold"])
def test_a_locked_version_is_immutable(cloud, name, kind):
    headers = {"x-amz-object-lock-legal-hold": "ON"}
    if kind == "retention":
        headers = {
            "x-amz-object-lock-mode": "COMPLIANCE",
            "x-amz-object-lock-retain-until-date": "2095-01-01T00:00:00Z",
        }
    state = prepare(cloud, LOCKING, headers=headers)

    def observe():
        stored_version = cloud.run(
            cloud.store.get_object(object_name("k"), version_id=bytes.fromhex(state.version))
        )
        record = stored_version.record
        # S3 lets tags, the ACL and the legal hold of a locked version change.
        mutable = {"s3:tags", "s3:acl"} | ({object_lock.HOLD} if name == "s3 legal hold" else set())
        if name == "s3 retention" and kind == "legal hold":
            mutable |= {object_lock.MODE, object_lock.UNTIL}
        attributes = {k: v for k, v in record.attributes.items() if k not in mutable}
        return (
            stored_version.inline,
            record.modified_us,
            record.content_type,
            record.expires_s,
            attributes,
        )

    before = observe()
    MUTATIONS[name].send(state)
    advance_past_expiry(cloud)
    assert observe() == before


@pytest.mark.parametrize(
    ("name", "action"),
    [(name, action) for name, row in MUTATIONS.items() for action in row.actions.split()],
)
def test_a_deny_rejects_the_operation_and_changes_nothing(cloud, name, action):
    state = prepare(cloud, LOCKING)
    assert cloud.set_policy(deny(f"s3:{action}")).status == 204

    def contents():
        objects = {k: v for k, v in cloud.memory._objects.items() if k.container == "bkt"}
        return copy.deepcopy((objects, cloud.memory._containers[OWNER_ACCOUNT, "bkt"]))

    before = contents()
    assert MUTATIONS[name].send(state) in REJECTED
    assert contents() == before


@each_mutation
@pytest.mark.parametrize("settings", [{}, VERSIONED], ids=["unversioned", "versioned"])
def test_a_key_survives_when_deletions_are_denied(cloud, name, settings):
    state = prepare(cloud, after=settings)
    assert cloud.set_policy(deny(["s3:DeleteObject", "s3:DeleteObjectVersion"])).status == 204
    MUTATIONS[name].send(state)
    advance_past_expiry(cloud)
    # As in S3, a bucket policy does not restrict lifecycle rules.
    assert cloud.s3("HEAD", "bkt/k").status == (404 if name == "s3 lifecycle" else 200)


@each_mutation
@pytest.mark.parametrize("quota", ["bytes", "count", "account"])
def test_a_full_quota_rejects_growth_and_nothing_else(cloud, name, quota):
    mutation = MUTATIONS[name]
    # Object lock would reject manifests and links before the quota could.
    state = prepare(cloud, VERSIONED if mutation.grows else LOCKING)
    if quota == "account":
        cloud.run(cloud.memory.update_account(OWNER_ACCOUNT, {"swift:quota-bytes": "1"}))
    cloud.configure({} if quota == "account" else {f"meta:quota-{quota}": "1"})
    status = mutation.send(state)
    if mutation.grows:
        assert status in {403, 413}
        assert (
            len(cloud.run(cloud.memory.list_versions(OWNER_ACCOUNT, "bkt", ListQuery())).rows) == 1
        )
    else:
        assert_normal_status(name, status)


@pytest.mark.parametrize("name", [n for n, m in MUTATIONS.items() if m.actions == "DeleteObject"])
def test_a_deletion_respects_the_policy_of_the_archive_that_it_pops(cloud, name):
    state = prepare(cloud, after={"swift:archive": "stack/src"})
    assert cloud.swift("PUT", "bkt/k", body=b"newer").status == 201
    assert cloud.set_policy(deny("s3:DeleteObject"), bucket="src").status == 204
    assert MUTATIONS[name].send(state) in REJECTED
    assert (
        len(
            cloud.run(
                cloud.memory.list_objects(OWNER_ACCOUNT, "src", ListQuery(prefix="001k/"))
            ).rows
        )
        == 1
    )


def test_the_matrix_has_every_mutating_route():
    reads = {"GET", "HEAD"}
    routes = {name for name, row in OPERATIONS.items() if row.built and row.method not in reads}
    tables = {
        "control": control.OPERATIONS,
        "account": swift_app.ACCOUNT_HANDLERS,
        "container": swift_app.CONTAINER_HANDLERS,
        "object": swift_app.OBJECT_HANDLERS,
    }
    for level, table in tables.items():
        routes |= {f"{method} {level}" for method in table.keys() - reads}
    assert {row.route for row in MUTATIONS.values()} == routes


def test_matrix_reaches_every_function_that_writes_to_the_store():
    """Swift selects features by header and query, so route tables do not list them all."""
    prefixes = ("put_", "copy_", "compose_", "update_", "delete_", "create_", "discard_")
    writes = {name for name in vars(Store) if name.startswith(prefixes)}
    writers = set()
    for package in ("s3", "swift"):
        for path in (Path(proxy.__file__).parent / package).rglob("*.py"):
            for function in ast.walk(ast.parse(path.read_text())):
                if isinstance(function, ast.AsyncFunctionDef) and any(
                    isinstance(node, ast.Attribute)
                    and node.attr in writes
                    and ast.unparse(node.value) in {"call.store", "store"}
                    for node in ast.walk(function)
                ):
                    writers.add((str(path), function.name))
    called = set()

    def record(frame, event, _):
        if event == "call":
            called.add((frame.f_code.co_filename, frame.f_code.co_name))

    with asyncio.Runner() as runner:
        for mutation in MUTATIONS.values():
            state = prepare(Harness(runner), LOCKING)
            sys.setprofile(record)
            try:
                mutation.send(state)
            finally:
                sys.setprofile(None)
    assert len(writers) > 30
    # This writes only to the reserved account of upload journals: see test_upload_journal.py.
    journal_writers = {
        ("upload_cleanup", "abort_uploads_of"),
    }
    assert {(Path(path).stem, name) for path, name in writers - called} == journal_writers
