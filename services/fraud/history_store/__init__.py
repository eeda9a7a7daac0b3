"""Keeps the payment history and the online models in a database, behind a bounded cache."""
