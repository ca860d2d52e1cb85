"""The type system of typed services: schemas, scalars, keys, encoders and declarations.

Results depend on this package: tests/golden/test_executions.py tells whether a change is safe.
"""
