"""Code that at least two of the higher folders use."""
