"""Gives the message of a payment to the payee's bank, sealed for it alone, before the payment is ordered. Exports nothing."""
