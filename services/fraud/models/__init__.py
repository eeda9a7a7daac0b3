"""Fraud models (`score_scale.Model`), which turn a payment's features into an anomaly score."""
