"""The ledger's state transition function: pure, integer-only and defined for every valid block.

Start reading at `tallystick.contracts.state_machine`. `DESIGN.md` gives an overview.
"""
