"""One file for each change, the oldest first. What stands in a release is never edited."""
