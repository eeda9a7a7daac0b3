"""Checks a machine, a node and a bank's access, and reports what the operator should fix."""
