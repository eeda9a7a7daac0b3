"""The ceremony in which separate institutions found a network, and in which a bank joins later."""
