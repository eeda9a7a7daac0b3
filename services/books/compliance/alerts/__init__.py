"""Compliance alerts, as their sources store them before they are filed in cases."""
