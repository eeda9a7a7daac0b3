"""Fraud models, which turn a payment's features into an anomaly score. Each implements
`score_scale.Model`.
"""
