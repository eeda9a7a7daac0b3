"""What the web pages of every feature share: sign-in, sessions, formatting, templates and static
files. `app.pages` lists the pages.
"""
