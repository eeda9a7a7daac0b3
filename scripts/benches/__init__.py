"""The benchmarks that `./scripts/bench` runs, one per module, and their shared helpers."""
