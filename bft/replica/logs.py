"""Structured logging, with human-readable lines on a terminal and JSON lines anywhere else."""

import logging
import sys

# If rich is installed, structlog loads it for tracebacks that we do not want, which costs 4 MiB in each replica.
if "rich" not in sys.modules:
    sys.modules["rich"] = None  # type: ignore[assignment]  # `import rich` fails until this is deleted
    import structlog

    del sys.modules["rich"]
import structlog


def configure(level: str) -> None:
    """Send every log line of this process at or above `level` (debug, info, warning, error) to standard error."""
    stream = sys.stderr
    shared: list[structlog.typing.Processor] = [
        structlog.contextvars.merge_contextvars,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
    ]
    if stream.isatty():
        # The tracebacks of rich would show local variables, including keys.
        plain = structlog.dev.ConsoleRenderer(exception_formatter=structlog.dev.plain_traceback)
        final: list[structlog.typing.Processor] = [plain]
    else:
        final = [structlog.processors.format_exc_info, structlog.processors.JSONRenderer()]
    number = logging.getLevelNamesMapping()[level.upper()]
    structlog.configure(
        processors=shared + final,
        wrapper_class=structlog.make_filtering_bound_logger(number),
        logger_factory=structlog.PrintLoggerFactory(stream),
        cache_logger_on_first_use=True,
    )
    # Warnings from libraries that use the standard logging module, such as asyncio, go to the same stream.
    logging.basicConfig(stream=stream, level=logging.WARNING, format="%(levelname)s %(name)s: %(message)s", force=True)
