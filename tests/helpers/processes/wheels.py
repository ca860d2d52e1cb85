"""Builds the wheel of this checkout, and installs it as a user without a clone would."""

import re
import subprocess
import sys
from pathlib import Path

from tests.helpers.repository import ROOT

PIP = ("-m", "pip", "--quiet", "--disable-pip-version-check", "--no-input")


def build_wheel(dist: Path) -> Path:
    subprocess.run([sys.executable, *PIP, "wheel", "--no-deps", "--no-build-isolation", "-w", dist, ROOT], check=True)
    (built,) = dist.glob("*.whl")
    return built


def install_wheel(wheel: Path, place: Path) -> Path:
    """Return the `bin` directory of a new environment with the wheel and the dependencies that it names, as locked."""
    pins = re.findall(r"^\S+==\S+", (ROOT / "deploy" / "requirements.lock").read_text(), re.MULTILINE)
    (place / "pins.txt").write_text("\n".join(pins))
    subprocess.run([sys.executable, "-m", "venv", place / "venv"], check=True)
    scripts = place / "venv" / "bin"
    subprocess.run([scripts / "python", *PIP, "install", "--constraint", place / "pins.txt", wheel], check=True)
    return scripts
