"""Fraud alerts and their dispositions."""
