"""The wallet's pure logic, without I/O: building transactions, collecting signatures, and outcome
types.
"""
