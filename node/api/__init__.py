"""The node's HTTPS API.

Start with `routes` (the route table), then the handlers in `submission`, `ledger_reads` and
`status_handlers`, then `app`. `ports` defines what the API needs from the node. Authentication and
rate limits are in `server`.
"""
