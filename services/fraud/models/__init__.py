"""Fraud models, which turn a payment's features into an anomaly score. Each implements
`scoring.Model`.
"""
