"""The findings of limit rows, and replays of past payments under proposed limits."""
