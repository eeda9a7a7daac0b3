"""Fraud scoring: features computed from account history, the models that use them, and the scoring
service.
"""
