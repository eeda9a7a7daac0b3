"""Converts certified blocks into rows of the SQL tables that queries read. The entry point is
`BlockWriter`.
"""
