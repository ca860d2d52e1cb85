"""A gateway that exposes any service over HTTP, so that programs in any language can use the cluster.

`interface` handles the requests, `openapi` describes them, `failures` defines the errors, and `run` runs the
process.  See docs/coding/http.md.
"""
