"""The desired and observed state of a guest that takes part in one Spark job run. Pure."""

from __future__ import annotations

from typing import Literal, TypedDict

Role = Literal["single", "master", "worker"]
Phase = Literal["waiting", "starting", "running", "finished"]

# Spark's daemons, driver and executors listen only on these TCP ports.
PORT_MIN = 7077
PORT_MAX = 7199


class Credentials(TypedDict):
    """A temporary key of the execution role.

    The SDKs start to renew a key 15 minutes before `expires_s` (Unix time), so replace it earlier.
    """

    access_key_id: str
    secret_access_key: str
    session_token: str
    expires_s: int


class SparkDesired(TypedDict):
    """The desired state. Once processes have started, only `credentials` and `cancel` may change.

    Attributes:
        role: `single` runs the driver in local mode. `master` runs the standalone master and the
            driver. `worker` runs one executor.
        master_address: The master's IPv4 address. A master or worker waits while it is empty.
        worker_count: The number of executors for which the driver waits.
        worker_number: The worker's number, starting at 1, or 0 for the other roles.
        secret: The run's value of `spark.authenticate.secret`.
        entry_point: The `s3://` URI of a Python file or a JAR.
        main_class: The main class of a JAR, or "".
        settings: Validated Spark settings, including the cores and memory of both process types.
        log_uri: The run's `s3://BUCKET/PREFIX/applications/ID/jobs/ID`, or "" to store no logs.
        cancel: Ends all processes and uploads the logs. Also set it on the workers after the
            driver has finished.
    """

    role: Role
    master_address: str
    worker_count: int
    worker_number: int
    secret: str
    entry_point: str
    main_class: str
    arguments: list[str]
    settings: dict[str, str]
    credentials: Credentials
    region: str
    log_uri: str
    cancel: bool


class Output(TypedDict):
    """The end of an output stream, whose size is `offset + len(text.encode())` bytes."""

    offset: int
    text: str


class SparkObserved(TypedDict):
    """The observed state.

    Attributes:
        phase: `finished` is final. It means that all processes have ended and that the last log
            upload has succeeded or failed, so the guest can be deleted.
        exit_code: The status of `spark-submit` or the worker, with 128 + N for signal N. It is
            None before the end, and if the process never started or its status was lost.
        failure: The reason for a failure that is not an exit status, or "".
        stdout: The driver's standard output, or the executor's on a worker.
        logs_uploaded: True if the complete logs are stored below `log_uri`.
        log_error: The reason why the last log upload failed, or "".
    """

    phase: Phase
    exit_code: int | None
    failure: str
    stdout: Output
    stderr: Output
    logs_uploaded: bool
    log_error: str
