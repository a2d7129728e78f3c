"""Token issue, validation and revocation."""
