"""Developer commands: checks, fault tests, simulation and benchmarks."""
