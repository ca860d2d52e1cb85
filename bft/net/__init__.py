"""TLS connections between replicas and from clients. Frames are delivered only from an authenticated remote end."""
