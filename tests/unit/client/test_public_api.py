"""The public API: `import bft`."""

import inspect
import re
import subprocess
import sys
import typing
from collections.abc import Iterator

import pytest

import bft
from bft import client
from bft.client.admin import Admin
from bft.kv.types import within_prefix
from docs import generated
from tests.helpers.repository import ROOT

PUBLIC = {name: getattr(bft, name) for name in client.__all__}


def test_importing_bft_loads_the_client_lazily():
    script = "import bft, sys; assert not any(m.startswith('bft.') for m in sys.modules); bft.connect, bft.sync"
    subprocess.run([sys.executable, "-c", script], check=True)


def test_importing_another_part_of_bft_does_not_import_the_client():
    script = "import sys; from bft import errors; assert 'bft.client' not in sys.modules"
    subprocess.run([sys.executable, "-c", script], check=True)


def test_the_documentation_lists_exactly_the_public_names():
    table = (ROOT / "docs" / "coding" / "client.md").read_text().partition("gives these names:")[2].split("\n## ")[0]
    assert sorted(re.findall(r"`(\w+)`", table)) == sorted(PUBLIC)


def test_the_api_reference_covers_every_public_name_and_client_method():
    page = generated.page("api")
    listed = set(re.findall(r"^\.\. auto\w+:: bft\.(?:[a-z_]+\.)*([\w.]+)$", page, re.MULTILINE))
    methods = {f"Client.{name}" for name in dir(bft.Client) if not name.startswith("_")}
    assert {*PUBLIC, *methods} - listed == set()


def test_the_documentation_uses_only_public_names():
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md"), *(ROOT / "docs").rglob("*.py")]
    texts = [page.read_text() for page in pages if page.name != "CHANGELOG.md"]
    assert {name for text in texts for name in re.findall(r"\bbft\.([A-Z]\w+)", text)} <= PUBLIC.keys()


def _functions() -> Iterator[object]:
    """The functions that an application calls: those that connect, and the public methods and properties."""
    yield from (bft.connect, bft.sync.connect)
    for owner in (bft.Client, bft.sync.SyncClient, bft.Lease, bft.Lock, bft.Result):
        for name, member in inspect.getmembers(owner, lambda m: inspect.isfunction(m) or isinstance(m, property)):
            if not name.startswith("_"):
                yield member.fget if isinstance(member, property) else member


def _our_classes(annotation: object) -> set[type]:
    inner = {found for argument in typing.get_args(annotation) for found in _our_classes(argument)}
    return inner | {annotation} if isinstance(annotation, type) and annotation.__module__.startswith("bft") else inner


def test_every_class_in_a_public_signature_or_result_field_is_public():
    hints = [hint for function in _functions() for hint in typing.get_type_hints(function).values()]
    hints += [typing.get_type_hints(proof.verify)["return"] for proof in (bft.Receipt, bft.StateProof)]
    for value in PUBLIC.values():
        if isinstance(value, type) and value not in (bft.ClusterConfig, bft.Compare, bft.Receipt):  # opaque
            hints += [hint for name, hint in typing.get_type_hints(value).items() if name not in ("exit_code", "_kind")]
    met = {found for hint in hints for found in _our_classes(hint)}
    assert bft.Entry in met
    assert met - {*PUBLIC.values()} == {bft.sync.SyncClient, bft.sync.SyncReceiptClient}


def test_every_error_mentioned_in_a_docstring_is_public():
    errors, names = [bft.BftError], set()
    for error in errors:
        errors += error.__subclasses__()
        names.add(error.__name__)
    words = {word for f in (*_functions(), bft.Client.__aenter__) for word in re.findall(r"\w+", f.__doc__ or "")}
    assert "Timeout" in words & names
    assert words & names <= PUBLIC.keys()


def test_timeout_is_a_builtin_timeout_error_and_error_names_denote_exceptions():
    with pytest.raises(TimeoutError, match=r"^too late$"):
        raise bft.Timeout("too late", ambiguous=True)
    assert all(issubclass(value, bft.BftError) for name, value in PUBLIC.items() if name.endswith("Error"))


def test_the_client_exposes_no_admin_methods():
    calls = {name for name in vars(Admin) if not name.startswith("_")}
    assert "revoke" in calls
    assert not calls & {*dir(bft.Client), *dir(bft.sync.SyncClient)}


def test_only_the_simulator_imports_a_private_module_of_the_client():
    """The simulator runs the SDK's real dispatcher."""
    sources = [path for top in ("bft", "bench", "deploy", "docs") for path in (ROOT / top).rglob("*.py")]
    users = {path for path in sources if re.search(r"bft\.client(\.| import (.*, )?)_[a-z]", path.read_text())}
    assert {path.relative_to(ROOT).parts[:2] for path in users} == {("bft", "client"), ("bft", "sim")}


def test_public_names_resolve_and_unknown_names_raise_attribute_error():
    assert all(getattr(bft, name) is not None for name in dir(bft))
    with pytest.raises(AttributeError, match="no attribute 'conect'"):
        bft.conect  # type: ignore[attr-defined]  # noqa: B018


def test_a_prefix_narrows_a_range_and_never_widens_it():
    assert within_prefix(b"u/", b"u/3", b"u/7") == (b"u/3", b"u/7")
    assert within_prefix(b"u/", b"a", b"z") == (b"u/", b"u0")
