"""What every service needs to run: `books.toml`, its database, credentials and retries."""
