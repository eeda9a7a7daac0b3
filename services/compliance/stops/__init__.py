"""The payments that sanctions screening has stopped, from the hit until their money leaves."""
