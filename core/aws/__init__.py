"""The parts that all AWS-compatible APIs share: signatures, callers and the policy language."""
