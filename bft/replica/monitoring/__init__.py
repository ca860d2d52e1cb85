"""Monitoring a replica: its status, its metrics, and the HTTP server that exposes them."""
