"""Creates members and clusters, and manages the certificates of a member's CA."""
