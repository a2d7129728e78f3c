"""The Atheris driver: `python -m tests.fuzz.fuzzer TARGET CORPUS [libFuzzer options]`."""

from __future__ import annotations

import gc
import importlib
import random
import re
import sys
from functools import partial
from pathlib import Path
from types import FunctionType

import msgpack

from tests.fuzz import harness
from tests.support import tool_install

# Atheris is not in requirements/dev.txt, because it has wheels for few platforms.
ATHERIS = "atheris==3.0.0"
ENVIRONMENT = Path(f"~/.cache/ringstack/test-atheris-{sys.implementation.cache_tag}").expanduser()
OPTIONS = (
    "-max_len=8192",
    "-len_control=20",
    "-rss_limit_mb=1024",
    "-timeout=120",
    "-print_final_stats=1",
)
WITH_MSGPACK = {"device_log", "rpc_frame", "volume_log"}
NUMBERS = [-1, *((1 << bits) - less for bits in (0, 8, 16, 32, 63) for less in (0, 1)), 2**64 - 1]


def mutate_msgpack(data: bytes, rng: random.Random) -> bytes | None:
    """Put a boundary value into an embedded msgpack array, or return None without an array.

    A mutation of single bytes rarely changes the size of a value and keeps the encoding valid.
    """
    start = rng.choice([match.start() for match in re.finditer(rb"[\x91-\x9f]", data)] or [0])
    unpacker = msgpack.Unpacker(strict_map_key=False, max_buffer_size=len(data) + 1)
    unpacker.feed(data[start:])
    try:
        values = unpacker.unpack()
    except (msgpack.UnpackException, ValueError, TypeError):
        return None
    if not isinstance(values, list) or not values:
        return None
    index = rng.randrange(len(values))
    old = values[index]
    if isinstance(old, bytes):
        size = rng.choice((0, 1, 15, 16, 17, 600, 1088))
        values[index] = rng.choice((b"\0", b"a", b"\xff")) * size
    elif isinstance(old, list | str):
        values[index] = (old or "a") * rng.choice((0, 2, 40))
    else:
        values[index] = not old if isinstance(old, bool) else rng.choice(NUMBERS)
    return data[:start] + bytes(msgpack.packb(values)) + data[start + unpacker.tell() :]


def main(name: str, corpus: str, *options: str) -> None:
    tool_install.environment(ENVIRONMENT, ATHERIS)
    sys.path += map(str, ENVIRONMENT.glob("lib/*/site-packages"))
    atheris = importlib.import_module("atheris")
    target = harness.load(name)
    # Atheris's import hook selects only whole top-level packages, and misses loaded modules.
    for value in gc.get_objects():
        if type(value) is FunctionType and "<locals>" not in value.__code__.co_qualname:
            module = str(value.__globals__.get("__name__"))
            if module.startswith(harness.TARGETS[name]):
                atheris.instrument_func(value)
    Path(corpus).mkdir(parents=True, exist_ok=True)
    crashes = [path.read_bytes() for path in sorted(harness.CRASHES.glob(f"{name}/*"))]
    for number, data in enumerate(target.seeds() + crashes):
        Path(corpus, f"seed-{number}").write_bytes(data)
    (harness.CRASHES / name).mkdir(parents=True, exist_ok=True)
    arguments = [name, corpus, f"-artifact_prefix={harness.CRASHES / name}/", *OPTIONS]
    # Without this option, libFuzzer saves an input that was slow only on a busy machine.
    arguments += ["-report_slow_units=120", *options]
    gc.freeze()

    def mutate(data: bytes, size_max: int, seed: int) -> bytes:
        mutated = mutate_msgpack(data, random.Random(seed)) if seed % 2 else None
        return (mutated or bytes(atheris.Mutate(data, size_max)))[:size_max]

    mutator = {"custom_mutator": mutate} if name in WITH_MSGPACK else {}
    atheris.Setup(arguments, partial(harness.execute, target), **mutator)
    atheris.Fuzz()


if __name__ == "__main__":
    main(*sys.argv[1:])
