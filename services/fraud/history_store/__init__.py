"""Keeps the running service's payment history and online models in step with its scores."""
