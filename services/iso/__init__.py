"""The ISO 20022 gateway, which receives a bank's messages, pays them on the ledger and answers
them.
"""
