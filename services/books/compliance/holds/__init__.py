"""The route and the review page for held payments."""
