"""Implementations of the AML rules: single amounts (R01, R02), totals (R04), fraud scores (R28).

The limits are ledger data; see `tallystick.contracts.aml.active_limits`.
"""
