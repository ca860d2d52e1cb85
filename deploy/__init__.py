"""The demo, which runs from a checkout.  Nothing imports this package."""
