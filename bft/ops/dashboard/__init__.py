"""The dashboard: a page that shows a cluster live, and the page's server."""
