"""The type system of typed services: schemas, scalars, keys, encoders and declarations."""
