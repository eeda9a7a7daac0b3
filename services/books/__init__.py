"""The books: history, statements, streams and pages, made from certified blocks by a process of its own beside any node."""
