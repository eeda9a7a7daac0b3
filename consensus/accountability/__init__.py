"""Double-sign protection, rollback detection and evidence of equivocation.

This package is separate from the engines because it must work even if an engine has a bug.
"""
