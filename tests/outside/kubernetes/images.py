"""Builds the project's image without Docker and without a registry.

A minimal Debian with conda-forge's Python stands in for the base image.  It is also the image of a pod's sandbox.
"""

import shutil
import subprocess
from pathlib import Path
from typing import Final

from tests.outside.hosts.machines import PYTHON

BASE: Final = "localhost/base:1"
_ADD_PYTHON: Final = Path(__file__).parents[1] / "add_python.sh"
_TRUSTED: Final = "/etc/ssl/certs/ca-certificates.crt"
_BASE_RECIPE: Final = f"""\
FROM scratch
ADD root.tar /
COPY trusted.crt {_TRUSTED}
ENV PATH=/opt/python{PYTHON}/bin:/usr/bin PIP_CERT={_TRUSTED}
CMD ["sleep", "infinity"]
"""


class Images:
    """A store of images in a directory, which keeps their layers between runs."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        directory.mkdir(parents=True, exist_ok=True)

    def base(self) -> Path:
        """Build the base image unless it exists, and return its archive."""
        archive, context = self._directory / f"base-{PYTHON}.tar", self._directory / "base"
        if not archive.exists():
            context.mkdir(exist_ok=True)
            contents = ["--include=ca-certificates,libstdc++6", f'--customize-hook={_ADD_PYTHON} "$1" {PYTHON}']
            subprocess.run(
                ["mmdebstrap", "--quiet", "--variant=essential", *contents, "bookworm", context / "root.tar"],
                check=True,
            )
            shutil.copy(_TRUSTED, context / "trusted.crt")  # pip has to trust what this machine trusts
            (context / "Dockerfile").write_text(_BASE_RECIPE)
            self._build(BASE, context, context / "Dockerfile", archive)
            shutil.rmtree(context)
        return archive

    def product(self, tag: str, checkout: Path) -> Path:
        """Build deploy/Dockerfile on the base image, and return the archive."""
        archive = self._directory / "product.tar"
        self._build(tag, checkout, checkout / "deploy" / "Dockerfile", archive)
        self._buildah("rmi", "--prune")
        return archive

    def _build(self, tag: str, context: Path, recipe: Path, archive: Path) -> None:
        options = ["--layers", "--isolation=chroot", "--network=host", "--pull-never", f"--build-arg=PYTHON={BASE}"]
        self._buildah("build", *options, f"--tag={tag}", f"--file={recipe}", str(context))
        incomplete = archive.with_suffix(".new")
        incomplete.unlink(missing_ok=True)
        self._buildah("push", "--quiet", tag, f"docker-archive:{incomplete}:{tag}")
        incomplete.replace(archive)

    def _buildah(self, *arguments: str) -> None:
        store = [f"--root={self._directory}/store", f"--runroot={self._directory}/run", "--storage-driver=overlay"]
        done = subprocess.run(
            ["unshare", "--mount", "buildah", *store, *arguments], capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-2000:]
