"""Private mixins that implement the methods of `Wallet`, grouped by topic."""
