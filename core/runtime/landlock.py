"""Launcher that limits a command to the system's programs and to its inherited files.

Run this file as `python -I -S landlock.py DESCRIPTORS COMMAND...`, where `DESCRIPTORS` is a
comma-separated list. It uses Landlock, which needs no privilege. It imports only the standard
library, and runs the command without the limit if the kernel lacks Landlock.
"""

from __future__ import annotations

import ctypes
import errno
import os
import struct
import sys

CREATE_RULESET, ADD_RULE, RESTRICT_SELF = 444, 445, 446  # The same on x86-64 and arm64.
SET_NO_NEW_PRIVILEGES, PATH_BENEATH = 38, 1
EXECUTE, WRITE_FILE, READ_FILE, READ_DIRECTORY = 1, 2, 4, 8
ALL_ACCESS = (1 << 13) - 1  # The rights of Landlock's first version.
UNSUPPORTED = (errno.ENOSYS, errno.EOPNOTSUPP, errno.EPERM)
SYSTEM_ACCESS = {
    **dict.fromkeys(("/usr", "/bin", "/lib", "/lib64"), EXECUTE | READ_FILE | READ_DIRECTORY),
    **dict.fromkeys(("/etc/ld.so.cache", "/dev/urandom", "/dev/zero"), READ_FILE),
    "/dev/null": READ_FILE | WRITE_FILE,
}


def _call(number: int, *arguments: int | bytes) -> int:
    values = (ctypes.c_long(item) if isinstance(item, int) else item for item in arguments)
    result: int = ctypes.CDLL(None, use_errno=True).syscall(ctypes.c_long(number), *values)
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def restrict(descriptors: list[int]) -> None:
    """Deny this process all files except the system's and those of the `descriptors`."""
    try:
        ruleset = _call(CREATE_RULESET, struct.pack("=Q", ALL_ACCESS), 8, 0)
    except OSError as error:
        if error.errno in UNSUPPORTED:
            return
        raise
    rules = dict.fromkeys(descriptors, READ_FILE | WRITE_FILE)
    for path, access in SYSTEM_ACCESS.items():
        if os.access(path, os.F_OK):
            rules[os.open(path, os.O_PATH)] = access
    for descriptor, access in rules.items():
        _call(ADD_RULE, ruleset, PATH_BENEATH, struct.pack("=Qi", access, descriptor), 0)
    ctypes.CDLL(None).prctl(SET_NO_NEW_PRIVILEGES, *map(ctypes.c_ulong, (1, 0, 0, 0)))
    _call(RESTRICT_SELF, ruleset, 0)


if __name__ == "__main__":
    restrict([int(number) for number in sys.argv[1].split(",") if number])
    os.environ.pop("LC_CTYPE", None)  # Python sets it in the C locale.
    os.execv(sys.argv[2], sys.argv[2:])  # noqa: S606
