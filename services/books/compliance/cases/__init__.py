"""Routes, pages and exports for cases, customers and the access log."""
