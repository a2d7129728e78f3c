"""Minimal S3 and Swift clients for the demo, the benchmarks and the fault tests."""
