"""Runs the benchmarks and writes their results to docs/reference/performance.md."""
