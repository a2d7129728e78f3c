"""The parser of `sparkSubmitParameters` and `spark-defaults` overrides. Pure."""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping

import msgspec

from core.errors import Refused

SETTINGS_MAX = 200
SETTINGS_BYTES_MAX = 32 << 10
EXECUTORS_MAX = 32
CORES_MAX = 64
HEAP_MIN_MB = 512  # Spark does not start with less than 450 MiB.
SYSTEM_MB = 512  # The kernel, the agent and a standalone daemon.
OVERHEAD_MIN_MB = 384  # Spark's default `memoryOverhead` is 10% of the heap, and at least this.

DEFAULTS = {
    "spark.driver.cores": "1",
    "spark.driver.memory": "1g",
    "spark.executor.cores": "1",
    "spark.executor.memory": "1g",
    "spark.executor.instances": "0",
}
# The options of spark-submit that abbreviate a setting.
OPTIONS = {
    "--name": "spark.app.name",
    "--jars": "spark.jars",
    "--py-files": "spark.submit.pyFiles",
    "--files": "spark.files",
    "--archives": "spark.archives",
    "--deploy-mode": "spark.submit.deployMode",
    "--driver-cores": "spark.driver.cores",
    "--driver-memory": "spark.driver.memory",
    "--driver-class-path": "spark.driver.extraClassPath",
    "--driver-java-options": "spark.driver.extraJavaOptions",
    "--driver-library-path": "spark.driver.extraLibraryPath",
    "--executor-cores": "spark.executor.cores",
    "--executor-memory": "spark.executor.memory",
    "--num-executors": "spark.executor.instances",
}
FILE_LISTS = ("spark.jars", "spark.submit.pyFiles", "spark.files", "spark.archives")
# Settings for which one value describes how every job runs.
FIXED = {
    "spark.submit.deployMode": "client",
    "spark.dynamicAllocation.enabled": "false",
    "spark.shuffle.service.enabled": "false",
    "spark.ui.enabled": "false",
}
# Patterns of rejected settings, after "spark.", with the reason.
REJECTED = {
    r"(master|remote|authenticate|deploy|worker|cores\.max|local\.dir|port)(\..*)?"
    r"|(driver\.)?blockManager\.port|driver\.(host|port|bindAddress)"
    r"|hadoop\.fs\.s3a?\.(impl|endpoint|path\.style\.access)": "the service sets it",
    r"jars\.(packages|repositories|excludes|ivy.*)": "jobs cannot reach a package repository",
    r"(dynamicAllocation|ui)\..*": "the feature is not available",
    r"(yarn|kubernetes)\..*": "jobs run on a standalone cluster",
    r"emr-serverless\.(?!driverEnv\.[A-Za-z_]\w*$).*|(driver|executor)\.(disk|resource\..*)"
    r"|hadoop\.hive\.metastore\.client\.factory\.class": "the feature is not available",
}
_NAME = re.compile(r"spark\.[\w.\-]{1,250}", re.ASCII)
_CLASS = re.compile(r"[A-Za-z_$][\w.$]{0,499}", re.ASCII)
_LOCATION = re.compile(r"s3a?://[a-z0-9][a-z0-9.\-]{1,62}/[^\x00-\x1f]+|(local|file):/[ -~]+")
_SIZE = re.compile(r"([0-9]{1,9})(?:([kmgt])b?)?", re.IGNORECASE)
_UNIT_KB = {"k": 1, "m": 1 << 10, "g": 1 << 20, "t": 1 << 30}


class InvalidSubmission(Refused):
    """A malformed or unsupported option or setting."""

    def __init__(self, message: str) -> None:
        super().__init__("ValidationException", message)


class ServerSize(msgspec.Struct, frozen=True):
    """The least that a server's flavor must provide."""

    vcpus: int
    ram_mb: int


class Submission(msgspec.Struct, frozen=True):
    """A job's validated settings and its servers. Without workers, the job runs in local mode."""

    main_class: str
    settings: dict[str, str]
    driver: ServerSize
    worker: ServerSize
    worker_count: int


def parse_submission(entry_point: str, parameters: str, defaults: Mapping[str, str]) -> Submission:
    """Validate a job's entry point and settings, and compute the servers that it needs.

    Args:
        entry_point: The URI of a Python file or a JAR.
        parameters: Options of spark-submit, quoted as in a shell. They override `defaults`.
        defaults: The properties of the `spark-defaults` classification.

    Raises:
        InvalidSubmission: The message names the option or setting.
    """
    main_class, overrides = _parse_options(parameters)
    _check_location("entryPoint", entry_point)
    if main_class and entry_point.endswith(".py"):
        raise InvalidSubmission("The option --class does not apply to a Python entry point.")
    settings = DEFAULTS | dict(defaults) | overrides
    check_settings(settings)
    worker_count = _integer(settings, "spark.executor.instances", 0, EXECUTORS_MAX)
    if not worker_count:
        for name in {*defaults, *overrides} & {"spark.executor.cores", "spark.executor.memory"}:
            if "spark.executor.instances" in {*defaults, *overrides}:
                raise InvalidSubmission(
                    f"The setting {name} needs spark.executor.instances of at least 1."
                )
            worker_count = 1
    settings["spark.executor.instances"] = str(worker_count)
    driver, worker = _server_size(settings, "driver"), _server_size(settings, "executor")
    for name in ("spark.driver.memory", "spark.executor.memory"):
        settings[name] = f"{_size_mb(settings, name)}m"  # Java reads a bare number as bytes.
    return Submission(main_class, settings, driver, worker, worker_count)


def check_settings(settings: Mapping[str, str]) -> None:
    """Raise InvalidSubmission if there are too many settings, or if one is unsupported."""
    size = sum(len(name) + len(value.encode(errors="replace")) for name, value in settings.items())
    if len(settings) > SETTINGS_MAX or size > SETTINGS_BYTES_MAX:
        raise InvalidSubmission(
            f"A job can have {SETTINGS_MAX} settings of {SETTINGS_BYTES_MAX} bytes."
        )
    for name, value in settings.items():
        if not _NAME.fullmatch(name):
            raise InvalidSubmission(f"{name[:100]!r} is not the name of a Spark setting.")
        if "\0" in value:
            raise InvalidSubmission(f"The setting {name} contains a null character.")
        if name in FIXED:
            if value.lower() != FIXED[name]:
                raise InvalidSubmission(
                    f"The setting {name} supports only the value {FIXED[name]}."
                )
            continue
        for pattern, reason in REJECTED.items():
            if re.fullmatch(pattern, name.removeprefix("spark.")):
                raise InvalidSubmission(f"The setting {name} is not supported: {reason}.")
        if name in FILE_LISTS:
            for location in value.split(","):
                _check_location(name, location)


def _parse_options(parameters: str) -> tuple[str, dict[str, str]]:
    try:
        words = iter(shlex.split(parameters))
    except ValueError as error:
        raise InvalidSubmission(f"Could not parse sparkSubmitParameters: {error}.") from error
    main_class, settings = "", {}
    for word in words:
        option, has_value, value = word.partition("=")
        if option not in {*OPTIONS, "--class", "--conf", "-c"}:
            raise InvalidSubmission(f"The spark-submit option {option[:100]!r} is not supported.")
        if not (value := value if has_value else next(words, "")):
            raise InvalidSubmission(f"The spark-submit option {option} needs a value.")
        if option in OPTIONS:
            settings[OPTIONS[option]] = value
        elif option == "--class":
            if not _CLASS.fullmatch(main_class := value):
                raise InvalidSubmission(f"--class {value[:100]!r} is not the name of a Java class.")
        else:
            name, has_value, value = value.partition("=")
            if not has_value:
                raise InvalidSubmission(f"{option} {name[:100]!r} must have the form NAME=VALUE.")
            settings[name] = value
    return main_class, settings


def _check_location(name: str, location: str) -> None:
    if not _LOCATION.fullmatch(location):
        raise InvalidSubmission(
            f"{name} must have the form s3://BUCKET/KEY, not {location[:100]!r}."
        )


def _integer(settings: Mapping[str, str], name: str, minimum: int, maximum: int) -> int:
    if not re.fullmatch("[0-9]{1,9}", settings[name]) or not (
        minimum <= int(settings[name]) <= maximum
    ):
        raise InvalidSubmission(
            f"The setting {name} must be an integer from {minimum} to {maximum}."
        )
    return int(settings[name])


def _size_mb(settings: Mapping[str, str], name: str) -> int:
    if not (size := _SIZE.fullmatch(settings.get(name, "0"))):
        raise InvalidSubmission(f"The setting {name} must be a size such as 512m or 2g.")
    return int(size[1]) * _UNIT_KB[(size[2] or "m").lower()] >> 10


def _server_size(settings: Mapping[str, str], process: str) -> ServerSize:
    heap_mb = _size_mb(settings, f"spark.{process}.memory")
    if heap_mb < HEAP_MIN_MB:
        raise InvalidSubmission(
            f"The setting spark.{process}.memory must be at least {HEAP_MIN_MB}m."
        )
    factor = settings.get(f"spark.{process}.memoryOverheadFactor", "0.1")
    if not re.fullmatch(r"[0-9](\.[0-9]{1,9})?", factor):
        raise InvalidSubmission(
            f"The setting spark.{process}.memoryOverheadFactor must be a decimal number."
        )
    overhead_mb = _size_mb(settings, f"spark.{process}.memoryOverhead") or max(
        OVERHEAD_MIN_MB, int(heap_mb * float(factor))
    )
    overhead_mb += _size_mb(settings, f"spark.{process}.pyspark.memory")
    overhead_mb += _size_mb(settings, "spark.memory.offHeap.size")
    cores = _integer(settings, f"spark.{process}.cores", 1, CORES_MAX)
    return ServerSize(cores, heap_mb + overhead_mb + SYSTEM_MB)
