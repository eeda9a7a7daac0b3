"""The mempool: admission, storage and forwarding of pending transactions, and the clients that wait
for them.
"""
