"""The demos that `./scripts/demo` runs, and their shared helpers."""
