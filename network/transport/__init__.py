"""Network connections between nodes, over WebSockets and mutual TLS.

`tallystick.network.transport.tls` pins peers' keys, `tallystick.network.transport.peer_connections`
manages the set of connections, and `tallystick.network.transport.connection` runs a single
connection. The protocol logic has no I/O and is in `tallystick.network.handshake`,
`tallystick.network.peer_rate_limits` and `tallystick.network.send_queue`.
"""
