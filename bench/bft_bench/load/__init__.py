"""Generates the load: `processes` starts each `worker`, whose callers record every call."""
