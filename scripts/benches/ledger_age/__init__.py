"""Builds old ledgers, and measures what their age costs."""
