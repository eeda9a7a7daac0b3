"""Reads a bank's exported payment history (CSV or Parquet) for training, evaluation and backtests.

`reader.read_history` is the entry point.
"""
