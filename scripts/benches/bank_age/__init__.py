"""The benchmark of a bank with many customers, counterparties, payments and hits."""
