"""The books for whoever speaks Ethereum's JSON-RPC: `network.ethereum` translates, the books' tables answer."""
