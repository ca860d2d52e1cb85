"""Describes admin commands and their effects in plain words."""
