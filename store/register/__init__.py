"""Registers: CASPaxos rounds, quorum reads and range listings."""
