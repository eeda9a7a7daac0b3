"""Delivers a payment's message, encrypted, to the payee's bank before the payment is ordered."""
