"""The wallet of an app: it signs with a key, and pays and reads without trusting any single node.

Read in this order: `core` (pure: an intent becomes a transaction, an answer an outcome), `errors`, `keys.keystore`, `keys.signers`,
`transport.network_file`, `transport.endpoints`, `verification.response_checks`, `client`, `submission.bulk`, `blocking`, then `cli`. The face for apps is `tallystick` itself.
Of our other packages the wallet imports `network.wire` and `network.proofs` only.
"""
