"""One module per schema change. A released migration must never be edited."""
