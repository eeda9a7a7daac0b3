"""Network connections between nodes, over WebSockets and mutual TLS.

`tallystick.network.transport.tls` pins peers' keys, `tallystick.network.transport.links` manages
the set of connections, and `tallystick.network.transport.wire_link` runs a single connection. The
protocol logic has no I/O and is in `tallystick.network.session`, `tallystick.network.budgets` and
`tallystick.network.outbox`.
"""
