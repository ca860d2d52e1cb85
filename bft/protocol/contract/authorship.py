"""Tells the code of a service's author from that of bft and of Python, so that a message names the right line."""

import sysconfig
from enum import Enum, auto
from functools import lru_cache
from types import FrameType
from typing import Final

import bft_crypto

_FRAMEWORK: Final = (__file__[: -len("protocol/contract/authorship.py")], bft_crypto.__file__[: -len("__init__.py")])


class Origin(Enum):
    """Where code comes from."""

    AUTHOR = auto()
    LIBRARY = auto()  # installed; this may be the service itself
    PYTHON = auto()
    FRAMEWORK = auto()


@lru_cache(maxsize=1024)
def origin_of(filename: str) -> Origin:
    """Classify a file by its path, as a frame or a traceback names it."""
    if filename.startswith(_FRAMEWORK):
        return Origin.FRAMEWORK
    if "site-packages" in filename or "dist-packages" in filename:
        return Origin.LIBRARY
    if filename.startswith(("<frozen ", sysconfig.get_path("stdlib"))):
        return Origin.PYTHON
    return Origin.AUTHOR


def is_authors(filename: str) -> bool:
    """Return whether the author has written or chosen this file."""
    return origin_of(filename) in (Origin.AUTHOR, Origin.LIBRARY)


def authors_frame(innermost: FrameType) -> FrameType:
    """Return the nearest frame of the author's code, or the outermost one if there is none."""
    frame = innermost
    while frame.f_back is not None and not is_authors(frame.f_code.co_filename):
        frame = frame.f_back
    return frame
