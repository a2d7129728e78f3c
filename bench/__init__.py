"""Load benchmarks that compare Ringstack with other servers."""
