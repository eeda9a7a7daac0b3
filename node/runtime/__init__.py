"""The node's runtime: the event loop around `Replica.handle`, with its threads, timers, keys and
logs.

Suggested reading order: `clock`, `driver` (receive, handle, persist, send), `disk_writer`,
`verifiers`, `signers`, `telemetry`, `diagnosis`, `supervisor`. This package contains no payment or
consensus logic.
"""
