"""The benchmarks that `./scripts/bench` runs, and their shared helpers."""
