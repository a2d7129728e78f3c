"""A program that converts a PKCS#12 bundle on standard input to PEM on standard output.

The bundle chooses its own number of key derivation rounds, so parsing can take hours and cannot be
interrupted. It therefore runs in a child process, which imports no other module of this project.
The output is empty if the bundle is invalid, has a password, or lacks a key or a certificate.
"""

import resource
import sys

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.hazmat.primitives.serialization.pkcs12 import load_key_and_certificates

if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_CPU, (10, 10))  # In case the parent process dies.
    try:
        key, leaf, chain = load_key_and_certificates(sys.stdin.buffer.read(), None)
    except (ValueError, UnsupportedAlgorithm):
        sys.exit()
    if key is not None and leaf is not None:
        blocks = [certificate.public_bytes(Encoding.PEM) for certificate in (leaf, *chain)]
        blocks.append(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        sys.stdout.buffer.write(b"".join(blocks))
