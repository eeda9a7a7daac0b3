"""Protocol formats, proofs and peer transport, shared by nodes and clients."""
