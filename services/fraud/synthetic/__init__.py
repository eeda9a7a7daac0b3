"""Generates synthetic legitimate and fraudulent payments, for training and evaluating models while
few real cases are labelled.
"""
