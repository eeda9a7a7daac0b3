"""Reads and writes CSV, xlsx and ods tables, without I/O."""
