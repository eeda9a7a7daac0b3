"""The HTTPS server, middleware, route tables, error responses and OpenAPI generation."""
