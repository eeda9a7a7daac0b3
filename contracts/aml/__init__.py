"""Anti-money-laundering (AML) rules that the ledger enforces.

`active_limits` finds the rules in force at a block height, and `evaluation` applies them to a
payment.
"""
