"""Code that every server process shares: HTTP, authentication, rate limits and lifecycle."""
