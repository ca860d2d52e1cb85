"""The dashboard, a web page that shows a cluster's live status, and its server."""
