"""The participant directory that the governor signs, and the routes that follow from it."""
