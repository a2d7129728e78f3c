"""Distinct secrets for a test to plant, and a search for them in any common encoding."""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Iterator
from urllib.parse import quote, quote_plus


class PlantedSecrets(dict[str, str]):
    """Secrets by name. Reading an unknown name creates its secret."""

    def __missing__(self, name: str) -> str:
        digest = hashlib.sha256(name.encode()).hexdigest()
        self[name] = f"Zq{digest[:12]}+{digest[12:24]}"
        return self[name]

    def add(self, name: str, secret: str) -> str:
        """Register and return a secret that the cloud or a client has generated."""
        assert name not in self
        assert len(secret) >= 12, name
        self[name] = secret
        return secret

    def leaks_in(self, text: str) -> dict[str, str]:
        """Return the name of each secret in the text, with its surroundings."""
        return {
            name: text[max(0, at - 200) : at + 100]
            for name, secret in self.items()
            for form in encodings(secret)
            if (at := text.find(form)) >= 0
        }


def encodings(secret: str) -> Iterator[str]:
    """Yield the plain and encoded forms of a secret, and its end, which survives most quoting."""
    raw = secret.encode()
    yield from (secret, secret[-12:], quote(secret, safe=""), quote_plus(secret), raw.hex())
    yield from (quote(quote(secret, safe="")), json.dumps(secret)[1:-1])
    for offset in range(3):  # Inside a longer Base64 text, the secret can start at any alignment.
        aligned = raw[offset:][: (len(raw) - offset) // 3 * 3]
        yield from (base64.b64encode(aligned).decode(), base64.urlsafe_b64encode(aligned).decode())
