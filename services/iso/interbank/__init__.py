"""Delivers a payment's ISO 20022 message, encrypted, to the payee's bank before the payment is
submitted to the ledger.
"""
