"""The Helm chart, and the values and Secrets that a bank's folder gives it."""
