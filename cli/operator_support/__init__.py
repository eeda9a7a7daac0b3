"""What the operator commands share: options, output, and access to nodes and the books database."""
