"""Webhooks: delivers signed payment events to allowlisted hosts, with retries."""
