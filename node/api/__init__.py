"""A node's HTTPS API. Read in this order: `routes` (every route, its scopes, its shapes), `server.http.access_control` (who may ask),
`submission`, `ledger_reads`, `status_handlers` (the handlers), `app` (how it is served). `ports` names what is needed of the
node."""
