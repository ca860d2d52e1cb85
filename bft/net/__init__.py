"""TLS connections between replicas and from clients. A connection hands on frames only after it knows its other end."""
