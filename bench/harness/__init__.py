"""Runs the benchmarks and writes their results to docs/performance.md."""
