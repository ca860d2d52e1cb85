"""Creates backups, and restores them as a new cluster."""
