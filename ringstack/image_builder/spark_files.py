"""The installation of Apache Spark, with its S3 connector, in the root of a guest image."""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import zipfile
from collections.abc import Callable, Sequence
from pathlib import Path

from core.errors import Corrupt, Refused

SPARK_VERSION = "4.3.0"
PYSPARK_SHA256 = "e8c517948eff7088a7aa07449aa8eafa4a15a8d50319de2525a6fd26622476c6"
HADOOP_VERSION = "3.5.0"  # That of the Hadoop client in Spark.
SDK_VERSION = "2.35.4"  # That with which Hadoop was built.
JARS_SHA256 = "39c8e3ed260f21e4e2e7d4cd385c2c0972ca8ee7d8fdc4c106577de728293ff8"
COPY_GOAL = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies"
# Maven artifacts, each with the groups to exclude. Five modules replace the SDK's 600 MB bundle.
ARTIFACTS = {
    f"org.apache.hadoop:hadoop-aws:{HADOOP_VERSION}": "software.amazon.awssdk org.wildfly.openssl",
    f"org.apache.spark:spark-hadoop-cloud_2.13:{SPARK_VERSION}": "*",
} | {
    f"software.amazon.awssdk:{module}:{SDK_VERSION}": (
        "io.netty org.slf4j org.apache.httpcomponents commons-codec"
    )
    for module in ("s3", "sts", "s3-transfer-manager", "apache-client", "netty-nio-client")
}
# The directories of the source distribution, with their paths below SPARK_HOME.
LAYOUT = {"deps/bin": "bin", "deps/jars": "jars", "lib": "zips", "": ""}
UNUSED_FILES = re.compile(
    r"\.cmd$|kubernetes|volcano-|vertx-|spark-yarn|-osx-|-windows-|^setup\.|^MANIFEST"
)
HOME = "/opt/spark"  # managed_guests/agent/spark_config.py has the same paths and user.
USER_ID = 185
# The job whose classes go into the class data sharing (CDS) archive. Its S3 server rejects all
# requests, which suffices to load the client.
TRAINING_JOB = """
import contextlib, http.server, threading
from py4j.protocol import Py4JJavaError
from pyspark.sql import SparkSession
s3 = http.server.HTTPServer(("127.0.0.1", 0), http.server.BaseHTTPRequestHandler)
threading.Thread(target=s3.serve_forever, daemon=True).start()
options = {"endpoint": f"http://127.0.0.1:{s3.server_port}", "endpoint.region": "us-east-1",
    "access.key": "a", "secret.key": "b", "path.style.access": "true", "retry.limit": "0"}
settings = {f"spark.hadoop.fs.s3a.{name}": value for name, value in options.items()}
spark = SparkSession.builder.config(map=settings).getOrCreate()
table = spark.range(99).selectExpr("id", "id % 2 p", "md5(string(id)) t")
table.write.partitionBy("p").parquet("t")
spark.read.parquet("t").groupBy("p").sum("id").orderBy("p").show()
assert spark.sparkContext.parallelize(range(4)).map(abs).sum() == 6
with contextlib.suppress(Py4JJavaError):
    spark.read.parquet("s3a://bucket/key")
spark.stop()
"""
TRAINING_SCRIPT = f"""
mount -t proc proc /proc
mount -t tmpfs tmpfs /tmp
mount -t tmpfs tmpfs /dev
mknod /dev/null c 1 3; mknod /dev/random c 1 8; mknod /dev/urandom c 1 9
ln -s /proc/self/fd /dev/fd
cd /tmp
printf %s "$1" > job.py
printf '127.0.0.1 localhost %s\\n' "$(uname -n)" > hosts
python3 -m compileall -q {HOME}/python/lib
{HOME}/bin/spark-submit --master 'local[1]' --driver-class-path {HOME}/classpath.jar \\
  --conf spark.ui.enabled=false --conf spark.authenticate=true --driver-java-options \\
  '-XX:ArchiveClassesAtExit={HOME}/classes.jsa -XX:TieredStopAtLevel=1 -Xlog:disable
   -Djdk.net.hosts.file=/tmp/hosts' job.py
chmod 644 {HOME}/classes.jsa
"""


def install_spark(root: Path, cache: Path, progress: Callable[[str], None]) -> str:
    """Install Spark and its user in a Debian root that has Java and Python, and return its version.

    This needs root privileges. The downloads stay in the directory `cache`.

    Raises:
        Refused: pip, Maven or Spark failed or is missing.
        Corrupt: A download does not have the pinned checksum.
    """
    cache.mkdir(parents=True, exist_ok=True)
    source, jars = _fetch_pyspark(cache, progress), _fetch_jars(cache, progress)
    progress(f"unpacking Spark {SPARK_VERSION}")
    home = root / HOME.lstrip("/")
    _unpack(source, home)
    for jar in jars.iterdir():
        shutil.copyfile(jar, home / "jars" / f"s3a-{jar.name}")
    _write_classpath_jar(home)
    for path in (home, *home.rglob("*")):
        path.chmod(0o755 if path.is_dir() or path.parent.name == "bin" else 0o644)
    for name, line in (
        ("passwd", f"spark:x:{USER_ID}:{USER_ID}::/var/lib/spark/job:/usr/sbin/nologin"),
        ("group", f"spark:x:{USER_ID}:"),
    ):
        with (root / "etc" / name).open("a") as file:
            file.write(f"{line}\n")
    progress("running a small job to prepare Java's class archive")
    isolation = ["unshare", "--mount", "--pid", "--fork", "--kill-child", f"--root={root}"]
    environment = ["env", "-i", "PATH=/usr/bin", f"SPARK_HOME={HOME}", "SPARK_LOCAL_IP=127.0.0.1"]
    _run([*isolation, *environment, "sh", "-ec", TRAINING_SCRIPT, "sh", TRAINING_JOB], "run Spark")
    return SPARK_VERSION


def _run(command: Sequence[str | Path], purpose: str) -> None:
    if not shutil.which(command[0]):
        raise Refused("MissingProgram", f"could not {purpose}: install `{command[0]}` first")
    result = subprocess.run(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False, umask=0o022
    )
    if result.returncode:
        output = result.stdout[-2000:].decode(errors="replace")
        raise Refused("BuildFailed", f"could not {purpose}:\n{output}")


def _digest(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def _directory_digest(directory: Path) -> str:
    listing = "".join(f"{_digest(path)}  {path.name}\n" for path in sorted(directory.iterdir()))
    return hashlib.sha256(listing.encode()).hexdigest()


def _verify(path: Path, actual: str, expected: str) -> None:
    if actual != expected:
        text = f"{path} has the checksum {actual} instead of {expected}: delete it and retry"
        raise Corrupt("BadChecksum", text)


def _fetch_pyspark(cache: Path, progress: Callable[[str], None]) -> Path:
    source = cache / f"pyspark-{SPARK_VERSION}.tar.gz"
    if not source.exists():
        progress(f"downloading Spark {SPARK_VERSION} with pip (435 MiB)")
        with tempfile.TemporaryDirectory(dir=cache) as work:
            requirements = Path(work, "requirements.txt")
            requirements.write_text(f"pyspark=={SPARK_VERSION} --hash=sha256:{PYSPARK_SHA256}\n")
            pip = [sys.executable, "-m", "pip", "download", "--no-deps", "--no-cache-dir"]
            _run([*pip, "--dest", work, "-r", requirements], "download Spark with pip")
            Path(work, source.name).rename(source)
    _verify(source, _digest(source), PYSPARK_SHA256)
    return source


def _fetch_jars(cache: Path, progress: Callable[[str], None]) -> Path:
    jars = cache / f"s3a-{JARS_SHA256[:12]}"
    if not jars.exists():
        progress("downloading the S3 connector with Maven")
        with tempfile.TemporaryDirectory(dir=cache) as work:
            Path(work, "pom.xml").write_text(_project_xml())
            maven = ["mvn", "--quiet", "--batch-mode", "--strict-checksums", "--file", work]
            options = ["-DincludeScope=runtime", "-DoutputDirectory=jars"]
            _run([*maven, *options, COPY_GOAL], "download the S3 connector with Maven")
            Path(work, "jars").rename(jars)
    _verify(jars, _directory_digest(jars), JARS_SHA256)
    return jars


def _project_xml() -> str:
    def coordinates(artifact: str) -> str:
        tags = zip(("groupId", "artifactId", "version"), artifact.split(":"), strict=False)
        return "".join(f"<{tag}>{value}</{tag}>" for tag, value in tags)

    dependencies = "".join(
        f"<dependency>{coordinates(artifact)}<exclusions>"
        + "".join(f"<exclusion>{coordinates(f'{group}:*')}</exclusion>" for group in groups.split())
        + "</exclusions></dependency>"
        for artifact, groups in ARTIFACTS.items()
    )
    return (
        f"<project><modelVersion>4.0.0</modelVersion>{coordinates('ringstack:s3a:1')}"
        f"<dependencies>{dependencies}</dependencies></project>"
    )


def _unpack(source: Path, home: Path) -> None:
    with tarfile.open(source, "r|gz") as archive:
        for member in archive:
            directory, name = os.path.split(member.name.partition("/")[2])
            if member.isfile() and directory in LAYOUT and not UNUSED_FILES.search(name):
                (home / LAYOUT[directory]).mkdir(parents=True, exist_ok=True)
                content = archive.extractfile(member)
                assert content is not None
                (home / LAYOUT[directory] / name).write_bytes(content.read())
    # Spark puts these ZIP files on Python's path. Directories of that name can hold bytecode.
    for path in (home / "zips").iterdir():
        with zipfile.ZipFile(path) as package:
            package.extractall(home / "python/lib" / path.name)  # noqa: S202
    shutil.rmtree(home / "zips")


def _write_classpath_jar(home: Path) -> None:
    """List all JARs in a manifest. CDS needs a fixed order, which `jars/*` does not have."""
    names = sorted(path.name for path in (home / "jars").iterdir())
    # A manifest line has at most 72 bytes, and a continuation line starts with a space.
    line = "Class-Path: " + " ".join(f"jars/{name}" for name in names)
    folded = "\n ".join(line[start : start + 70] for start in range(0, len(line), 70))
    with zipfile.ZipFile(home / "classpath.jar", "w") as jar:
        jar.writestr("META-INF/MANIFEST.MF", f"Manifest-Version: 1.0\n{folded}\n")
