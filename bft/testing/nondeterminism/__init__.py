"""Notices during a single execution that a service depends on more than its arguments, its tables and `ctx`.

`watch` follows a call, `inputs` lists what the call must not use, `memory` finds what it left behind in the process,
and `origins` distinguishes the author's code from the rest.
"""
