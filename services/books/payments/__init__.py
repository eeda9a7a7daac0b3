"""Making payments: the payment form, browser signing, requests, pending payments and returns."""
