from tests.helpers.processes.fixtures import code

__all__ = ["code"]
