"""Answers of the books that are kept for a while, in this process and in a Redis that several servers share."""
