"""Tokens, keys, signatures, revocation and policy enforcement."""
