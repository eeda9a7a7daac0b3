"""Golden histories: for each protocol level, blocks that every release must execute to identical
bytes.
"""
