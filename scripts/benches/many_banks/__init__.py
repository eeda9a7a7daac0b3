"""The benchmark of one real bank with many counterparties."""
