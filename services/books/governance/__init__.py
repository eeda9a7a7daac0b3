"""Routes and pages for the network's limits, roles and governance changes."""
