"""Pending payments, such as authorizations and deals, and the actions that end them."""
