from tests.helpers.sql.fixtures import postgres, reports

__all__ = ["postgres", "reports"]
