"""The step with which an existing bank moves to this release: its plan, and its confirmation."""
