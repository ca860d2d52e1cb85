"""The dashboard: a page that shows a cluster live, and its server."""
