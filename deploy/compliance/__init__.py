"""Sets up one bank's screening, monitoring and fraud scoring, and checks them."""
