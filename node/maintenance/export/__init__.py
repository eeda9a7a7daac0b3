"""Exports the history as Parquet files, one folder per day, and verifies such an export."""
