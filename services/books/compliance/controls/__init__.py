"""Routes and pages for an account's limits and restrictions, and replays of proposed limits."""
