"""What the operator commands share: options, output, and access to nodes and the books database.

Exit codes: 0 success; 1 failure, with a message that says what to do; 2 invalid command line; 70
the node halted, and the operator must read its diagnosis before restarting it.
"""
