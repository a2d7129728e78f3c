"""The configuration files, environment and command lines of Spark's processes. Pure."""

from __future__ import annotations

import hashlib
import re
import struct

from .spark_state import PORT_MIN, SparkDesired

HOME = "/opt/spark"  # ringstack/image_builder/spark_files.py installs these files and the user.
USER_ID = 185
MASTER_PORT = PORT_MIN
DRIVER_ENVIRONMENT_PREFIX = "spark.emr-serverless.driverEnv."
# Under emulation, the optimizing compiler costs more time than it saves.
QUICK_COMPILER = "-XX:TieredStopAtLevel=1"
LOG4J_PROPERTIES = """\
rootLogger.level = warn
rootLogger.appenderRef.console.ref = console
appender.console.type = Console
appender.console.name = console
appender.console.target = SYSTEM_ERR
appender.console.layout.type = PatternLayout
appender.console.layout.pattern = %d{yy/MM/dd HH:mm:ss} %p %c{1}: %m%n%ex
"""
_S3A, _CLOUD = "org.apache.hadoop.fs.s3a", "org.apache.spark.internal.io.cloud"
# Settings that a job may override.
DEFAULTS = {
    "spark.hadoop.fs.s3a.aws.credentials.provider": (
        "software.amazon.awssdk.auth.credentials.ContainerCredentialsProvider"
    ),
    # The default committer renames files, which S3 does by copying.
    "spark.hadoop.fs.s3a.committer.name": "magic",
    "spark.hadoop.mapreduce.outputcommitter.factory.scheme.s3": (
        f"{_S3A}.commit.S3ACommitterFactory"
    ),
    "spark.sql.sources.commitProtocolClass": f"{_CLOUD}.PathOutputCommitProtocol",
    "spark.sql.parquet.output.committer.class": f"{_CLOUD}.BindingParquetOutputCommitter",
    # The gateway relays 12 concurrent requests for a guest, including the agent's uploads.
    "spark.hadoop.fs.s3a.connection.maximum": "10",
    "spark.network.timeout": "600s",
    "spark.executor.heartbeatInterval": "30s",
    "spark.scheduler.minRegisteredResourcesRatio": "1",
    "spark.scheduler.maxRegisteredResourcesWaitingTime": "600s",
    "spark.executor.logs.rolling.strategy": "size",
    "spark.executor.logs.rolling.maxSize": str(16 << 20),
    "spark.executor.logs.rolling.maxRetainedFiles": "2",
}


def java_options(directory: str, *, is_emulated: bool) -> str:
    """Return the options of every JVM. `directory` contains `conf/` and the writable `job/`."""
    return (
        f"-XX:SharedArchiveFile={HOME}/classes.jsa -Xlog:disable -Xlog:all=error:stderr "
        f"-Djavax.net.ssl.trustStore={directory}/conf/trust.jks -Djavax.net.ssl.trustStoreType=JKS"
    ) + (f" {QUICK_COMPILER}" if is_emulated else "")


def spark_settings(desired: SparkDesired, s3_endpoint: str, jvm_options: str) -> dict[str, str]:
    """Return the job's settings together with those that the service controls."""
    settings = DEFAULTS | {"spark.hadoop.fs.s3a.endpoint.region": desired["region"]}
    settings |= desired["settings"]
    for process in ("driver", "executor"):
        options, class_path = (
            f"spark.{process}.defaultJavaOptions",
            f"spark.{process}.extraClassPath",
        )
        settings[options] = f"{jvm_options} {settings.get(options, '')}".strip()
        settings[class_path] = f"{settings.get(class_path, '')}:{HOME}/classpath.jar".lstrip(":")
    if desired["role"] == "single":
        settings["spark.master"] = f"local[{settings['spark.driver.cores']}]"
        settings.pop("spark.executor.instances", None)
    else:
        settings["spark.master"] = _master_url(desired)
        cores = desired["worker_count"] * int(settings["spark.executor.cores"])
        settings["spark.cores.max"] = str(cores)
    return settings | {
        "spark.authenticate": "true",
        "spark.authenticate.secret": desired["secret"],
        "spark.master.rest.enabled": "false",
        "spark.ui.enabled": "false",
        "spark.ui.killEnabled": "false",
        "spark.driver.port": str(PORT_MIN + 20),
        "spark.blockManager.port": str(PORT_MIN + 40),
        "spark.hadoop.fs.s3.impl": f"{_S3A}.S3AFileSystem",
        "spark.hadoop.fs.s3a.endpoint": s3_endpoint,
        "spark.hadoop.fs.s3a.path.style.access": "true",
    }


def properties_text(settings: dict[str, str]) -> str:
    """Return a Java properties file in which no name or value can end its line."""

    def escape(character: re.Match[str]) -> str:
        units = character[0].encode("utf-16-be", "surrogatepass").hex(" ", 2)
        return "".join(f"\\u{unit}" for unit in units.split())

    special = re.compile(r"[^A-Za-z0-9._/,@+\-]")
    return "".join(
        f"{special.sub(escape, name)}={special.sub(escape, value)}\n"
        for name, value in settings.items()
    )


def trust_store(certificate_der: bytes) -> bytes:
    """Return a JKS key store with one trusted certificate, which saves a run of `keytool`."""
    body = struct.pack(">4IH2sQH5s", 0xFEEDFEED, 2, 1, 2, 2, b"ca", 0, 5, b"X.509")
    body += struct.pack(">I", len(certificate_der)) + certificate_der
    # The format ends with a checksum over the (empty) password, this phrase and the content.
    return body + hashlib.sha1(b"Mighty Aphrodite" + body, usedforsecurity=False).digest()


def environment(
    desired: SparkDesired, directory: str, address: str, jvm_options: str
) -> dict[str, str]:
    """Return the environment of the daemons and the driver. Executors inherit it."""
    return {
        "PATH": f"{HOME}/bin:/usr/bin",
        "LANG": "C.UTF-8",
        "HOME": f"{directory}/job",
        "SPARK_HOME": HOME,
        "SPARK_CONF_DIR": f"{directory}/conf",
        "SPARK_LOCAL_DIRS": f"{directory}/job",
        "SPARK_LOCAL_IP": address,
        "SPARK_LOCAL_HOSTNAME": address,
        "SPARK_LAUNCHER_OPTS": QUICK_COMPILER,
        "SPARK_DAEMON_MEMORY": "192m",
        "SPARK_DAEMON_CLASSPATH": f"{HOME}/classpath.jar",
        "SPARK_DAEMON_JAVA_OPTS": f"{jvm_options} {QUICK_COMPILER} -Dspark.worker.timeout=600",
        "AWS_REGION": desired["region"],
        "AWS_DEFAULT_REGION": desired["region"],
        "AWS_EC2_METADATA_DISABLED": "true",
    }


def driver_environment(desired: SparkDesired) -> dict[str, str]:
    """Return the variables that the job sets for its driver."""
    return {
        name.removeprefix(DRIVER_ENVIRONMENT_PREFIX): value
        for name, value in desired["settings"].items()
        if name.startswith(DRIVER_ENVIRONMENT_PREFIX)
    }


def master_command() -> list[str]:
    """Return the command line of the standalone master."""
    return _daemon_command("master.Master", MASTER_PORT)


def worker_command(desired: SparkDesired, work_directory: str) -> list[str]:
    """Return the command line of a standalone worker with room for one executor."""
    settings = desired["settings"]
    return [
        *_daemon_command("worker.Worker", MASTER_PORT + 2),
        *("--cores", settings["spark.executor.cores"]),
        *("--memory", settings["spark.executor.memory"]),
        *("--work-dir", work_directory, _master_url(desired)),
    ]


def submit_command(desired: SparkDesired) -> list[str]:
    """Return the command line of the driver."""
    main_class = ["--class", desired["main_class"]] if desired["main_class"] else []
    return [f"{HOME}/bin/spark-submit", *main_class, desired["entry_point"], *desired["arguments"]]


def _daemon_command(name: str, port: int) -> list[str]:
    ports = ["--port", str(port), "--webui-port", str(port + 1)]
    return [f"{HOME}/bin/spark-class", f"org.apache.spark.deploy.{name}", *ports]


def _master_url(desired: SparkDesired) -> str:
    return f"spark://{desired['master_address']}:{MASTER_PORT}"
