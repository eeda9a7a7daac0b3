"""Ed25519 keys and signatures on which verifiers are known to disagree."""

PLAIN_KEY = "7767a3242dc9b58bbc68488c1265cc6cc5f26c6f3c88a5d55e901b0734dca572"
TORSION_KEY = "b15bf26424d1b69dd33b7a9e57db5de4a2aadea4a2a051efd9bfd6af74165d2b"
BORDER_CASES = [
    (
        PLAIN_KEY,
        "7db0dc9222f3c183457ddde4c708de8e5ea6bf3d5c4404cca14b32729a05c32a83abf232e2ff425687994cbdedf91e41253ad0283ec2d7e0e370332ad4d32409",
        True,
    ),
    (
        PLAIN_KEY,
        "8ea6b58beb2ecc0801fbd6c82c6dafee292cd29e8b6698bbb94c566b594d8ba95fd4b44970e8a2e26092ec7e5f672c53758b77c443a37cbc0ee2d76aa8ed7005",
        False,
    ),
    (
        PLAIN_KEY,
        "0100000000000000000000000000000000000000000000000000000000000000eb3ae651a6ecfe70d7f664fef363f1b3ee5bf630f86f96dd3ffa985446c53f09",
        True,
    ),
    (
        TORSION_KEY,
        "b29b126a2a5a7c42d716e0163335915f58566cf48e93d634b6fba4d0b5f670929ac8cabf52ea7ffe37d8bc68ad49d71f6e0cf08c12696e3fa66631aebc4af603",
        False,
    ),
    (
        TORSION_KEY,
        "bdbd04ae3e17c7ed7db88ded0faa0c0bb5224c4fc8600a2ccf2b684a10a63a5099337ef61d577b359360711fc28e6872b0301c0e957c8949e1b6eb54e152d40e",
        True,
    ),
]
"""Cases on which Ed25519 libraries disagree, as (key, signature over "hello", expected result).

They were derived from the curve equations:

- A valid signature.
- R with a component of order 8, which only a cofactored verifier accepts.
- R = identity, which libsodium rejects.
- A key with a component of order 8, whose signatures pass cofactorless verification for one message
  in eight.
"""
