"""The node's runtime: the event loop around `Replica.handle`, with its threads, timers, keys and
logs.

Suggested reading order: `clock`, `event_loop` (receive, handle, persist, send), `disk_writer`,
`signature_workers`, `vote_signer`, `telemetry`, `crash_report`, `server.process.supervisor`. This
package contains no payment or consensus logic.
"""
