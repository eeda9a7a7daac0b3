"""The Python SDK: signs transactions, submits them and reads the ledger without trusting any single
node.

Applications import from `tallystick`. To read the code, start with `core` (pure transaction
building and outcomes) and `errors`, then `keys`, `transport`, `verification`, `submission`,
`client` and `blocking`.

The wallet does not import nodes, consensus or contracts. It shares only protocol formats, proofs
and file utilities with them.
"""
