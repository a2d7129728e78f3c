"""Launchers of the other products with which the benchmarks compare Ringstack."""
