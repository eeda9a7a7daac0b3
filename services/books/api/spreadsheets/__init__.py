"""Exports tables as CSV files or Excel workbooks, from a common row format."""
