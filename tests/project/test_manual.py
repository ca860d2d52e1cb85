"""The manual names only what exists: pages, sections, commands, options, settings, metrics, make targets and code."""

import ast
import re
import shlex
import subprocess
from collections.abc import Iterator
from functools import cache
from importlib.util import find_spec
from itertools import pairwise
from pathlib import Path
from urllib.parse import unquote, urlsplit

import click
import pytest
from markdown_it import MarkdownIt
from markdown_it.token import Token

from bft.cli.etcd import import_
from bft.cli.main import bft
from bft.common.config import cluster, replica, settings
from bft.kv import KeyValue
from bft.protocol.rules.limits import TIMEOUTS
from tests.helpers.repository import ROOT
from tests.helpers.status.exported_metrics import all_names

DOCS = ROOT / "docs"
PAGES = [ROOT / "README.md", *sorted(DOCS.rglob("*.md"))]
CELL_WORDS_MAX = 60
SETTINGS = {*replica._KEYS, *cluster._KEYS, *settings._NAMES, *KeyValue.limit_bounds}
#: Options of etcd, systemctl and the tests' own programs.
OTHER_OPTIONS = {"--max-request-bytes", "--max-txn-ops", "--snapshot-count", "--no-block", "--short"}
OTHER_OPTIONS |= {"--preload", "--worker-class"}  # of gunicorn
#: Names that look like metrics, but belong to packages or to SQL.
NOT_METRICS = {"bft_bench", "bft_crypto", "bft_copy", "bft_id", "bft_journal", "bft_set_aside", "bft_tables"}
NOT_METRICS |= {"bft_deploy", "bft_service", "bft_lease", "bft_overflow"}
#: Names that the code composes from parts, and helpers of the tests.
OTHER_NAMES = {"data_base64", "topic_base64", "key_1", "key_2", "data_directory", "grpc_server_handled_total"}
OTHER_NAMES |= {"BFT_REWRITE", "until_all_executed", "wait_until"}
OTHER_NAMES |= {"coerce_float", "dtype_backend"}  # arguments of pandas


def name_of(page: Path) -> str:
    return str(page.relative_to(ROOT))


every_page = pytest.mark.parametrize("page", PAGES, ids=name_of)


@cache
def tokens(page: Path) -> list[Token]:
    blocks = MarkdownIt().enable("table").parse(page.read_text())
    return [token for block in blocks for token in (block, *(block.children or ()))]


def anchors(page: Path) -> set[str]:
    """The anchors of the page's headings, as a repository browser and the site make them."""
    found: set[str] = set()
    for opening, heading in zip(tokens(page), tokens(page)[1:], strict=False):
        if opening.type == "heading_open":
            title = "".join(part.content for part in heading.children or ())
            anchor = unique = re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-")
            repeats = 0
            while unique in found:
                repeats += 1
                unique = f"{anchor}-{repeats}"
            found.add(unique)
    return found


def links(page: Path) -> Iterator[tuple[Path, str]]:
    """The file and the anchor of each relative link and picture."""
    for token in tokens(page):
        if token.type in ("link_open", "image"):
            url = urlsplit(str(token.attrGet("href") or token.attrGet("src")))
            if not url.scheme:
                yield (page.parent / url.path).resolve() if url.path else page, unquote(url.fragment)


def resolves(file: Path, anchor: str) -> bool:
    return file.is_file() and (not anchor or anchor in anchors(file))


def code(page: Path) -> Iterator[str]:
    """Each span of code, and each line of a block that is not Python."""
    for token in tokens(page):
        if token.type in ("code_inline", "code_block", "fence") and token.info != "python":
            yield from token.content.replace("\\\n", " ").splitlines()


def invocations(program: str, line: str) -> Iterator[list[str]]:
    """Find the program's arguments wherever the line uses it as a command."""
    before = r"(?:^|[$#;|&(`]|: |  |\b(?:do|then|exec|sudo)\b|\b[A-Z_]+=(?:'[^']*'|\S+) |bin/)\s*"
    for arguments in re.findall(rf"{before}{program} (?=((?:'[^']*'|\"[^\"]*\"|(?!  )[^#;|&>)`'\"])*))", line):
        yield [word for word in shlex.split(arguments) if word not in ("...", "${options[@]}", "$OPTIONS")]


@pytest.fixture
def only_parsing(monkeypatch: pytest.MonkeyPatch) -> None:
    """click finds the command and its options, but checks no value and runs nothing."""
    monkeypatch.setattr(click.Parameter, "handle_parse_result", lambda _self, _context, _values, rest: (None, rest))
    monkeypatch.setattr(click.Context, "invoke", lambda *_, **__: None)


def complaint(arguments: list[str]) -> str | None:
    """Why click refuses the command line. The end may be missing, because prose names a command by its first words."""
    try:
        bft.main(arguments, prog_name="bft", standalone_mode=False)
    except click.exceptions.NoArgsIsHelpError:
        return None
    except click.UsageError as error:
        if not re.search("requires an argument|Missing command", error.message):
            return f"bft {shlex.join(arguments)}: {error.message}"
    return None


@every_page
def test_every_link_leads_to_a_file_and_a_heading(page):
    assert [f"{file}#{anchor}" for file, anchor in links(page) if not resolves(file, anchor)] == []


def test_no_page_links_to_a_page_that_the_site_does_not_have():
    outside = [page for page in PAGES[1:] for file, _ in links(page) if file.suffix == ".md" and file not in PAGES[1:]]
    assert outside == []


def test_every_drawing_is_on_a_page_with_an_alt_text():
    images = [(page, token) for page in PAGES for token in tokens(page) if token.type == "image" and token.content]
    shown = {(page.parent / str(token.attrGet("src"))).resolve() for page, token in images}
    assert set((DOCS / "drawings").iterdir()) - shown == set()


def test_the_index_lists_every_page():
    index = DOCS / "index.md"
    assert set(DOCS.rglob("*.md")) - {index} - {file for file, _ in links(index)} == set()


def test_every_page_that_the_code_or_another_page_names_exists():
    folders = ("bft", "crypto", "bench", "deploy", "tests", ".ci")
    files = [file for folder in folders for file in (ROOT / folder).rglob("*") if "__pycache__" not in file.parts]
    missing = [
        f"{name_of(file)}: {path.decode()}#{anchor.decode()}"
        for file in (*files, *PAGES, ROOT / "Makefile", ROOT / "pyproject.toml")
        if file.is_file()
        for path, anchor in re.findall(rb"(docs/[\w/-]+\.md)(?:#([\w-]+))?", file.read_bytes())
        if not resolves(ROOT / path.decode(), anchor.decode())
    ]
    assert missing == []


@every_page
@pytest.mark.usefixtures("only_parsing")
def test_documented_commands_use_only_existing_subcommands_and_options(page):
    printed = [arguments for line in code(page) for arguments in invocations("bft", line)]
    assert list(filter(None, map(complaint, printed))) == []


@pytest.mark.parametrize("line", ["alice$ bft cluster stat", "for i in 1 2; do bft kv put 'a;b' c --tll 3; done"])
@pytest.mark.usefixtures("only_parsing")
def test_a_wrong_word_in_a_command_is_noticed(line):
    (arguments,) = invocations("bft", line)
    assert "No such" in str(complaint(arguments))


@every_page
def test_every_documented_make_target_exists(page):
    rules = (ROOT / "Makefile").read_text() + (ROOT / "tests/campaigns.mk").read_text()
    targets = set(re.findall(r"^([a-z-]+):", rules, re.MULTILINE))
    printed = {word for line in code(page) for words in invocations("make", line) for word in words}
    assert {word for word in printed if re.fullmatch(r"[a-z][a-z-]*", word)} - targets == set()


@pytest.mark.parametrize("page", [page for page in PAGES if page.parent.name != "internals"], ids=name_of)
def test_no_page_for_users_names_a_commit(page):
    prose = " ".join(token.content for token in tokens(page) if token.type in ("text", "code_inline"))
    hashes = re.findall(r"(?<![\w-])(?=\d*[a-f])(?=[a-f]*\d)(?:[0-9a-f]{7}|[0-9a-f]{40})\b", prose)
    assert set(hashes) - {"ed25519"} == set()


@every_page
def test_no_table_cell_is_as_long_as_a_paragraph(page):
    cells = [text.content for opening, text in pairwise(tokens(page)) if opening.type == "td_open"]
    assert [cell for cell in cells if len(cell.split()) > CELL_WORDS_MAX] == []


@every_page
def test_no_table_row_is_split_across_lines(page):
    lines = page.read_text().splitlines()
    rows = [lines[token.map[0]] for token in tokens(page) if token.type == "tr_open" and token.map]
    prose = [text.content for opening, text in pairwise(tokens(page)) if opening.type == "paragraph_open"]
    assert [row for row in rows if not row.endswith("|")] + [text for text in prose if text.endswith("|")] == []


@cache
def definitions() -> set[str]:
    """Each class, function, constant and field of `bft`, and each member of a class also as `Class.member`."""
    found: set[str] = set()
    for file in (ROOT / "bft").rglob("*.py"):
        for statement in ast.parse(file.read_text()).body:
            found.update(defined_by(statement))
            if isinstance(statement, ast.ClassDef):
                for member in (name for part in statement.body for name in defined_by(part)):
                    found.update((member, f"{statement.name}.{member}"))
    return found


def defined_by(statement: ast.stmt) -> list[str]:
    match statement:
        case ast.ClassDef(name=name) | ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name):
            return [name]
        case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
            return [name]
    return []


def unknown_names(spans: list[str]) -> Iterator[str]:
    """The spans that name no file or definition. A bare file is in `bft/consensus`, or beside the previous file."""
    folder = ROOT / "bft/consensus"
    for span in spans:
        if span.startswith("bft/"):
            path = ROOT / span
            folder = path if path.is_dir() else path.parent
            exists = path.exists()
        elif span.endswith(".py"):
            exists = (folder / span).exists() or (ROOT / "bft/consensus" / span).exists()
        elif re.fullmatch(r"bft[._][\w.]+", span):
            exists = find_spec(span) is not None
        else:
            exists = not re.fullmatch(r"[A-Z]\w+(\.\w+)?|\w*_\w+", span) or span in definitions() or span in SETTINGS
        if not exists:
            yield span


@pytest.mark.parametrize("page", [DOCS / "internals/code.md", DOCS / "consensus.md"], ids=name_of)
def test_every_file_class_and_method_cited_in_the_code_guides_exists(page):
    spans = [token.content for token in tokens(page) if token.type == "code_inline"]
    assert list(unknown_names(spans)) == []


@pytest.mark.parametrize(
    "span",
    ["bft/consensus/gone.py", "gone.py", "bft.consensus.gone", "Gone", "_on_gone", "Replica.gone", "Ordering.recover"],
)
def test_a_reference_to_nonexistent_code_is_detected(span):
    assert list(unknown_names([span])) == [span]


def test_every_function_in_the_diagram_of_a_write_exists():
    labels = re.findall(r'<text class="code[^>]*>([^<]+)', (DOCS / "drawings/write.svg").read_text())
    functions = {name for label in labels for name in label.split(" → ")}
    assert functions
    assert functions - definitions() == set()


@cache
def commands() -> list[click.Command]:
    found: list[click.Command] = []
    waiting = [bft, import_]
    while waiting:
        command = waiting.pop()
        found.append(command)
        if isinstance(command, click.Group):
            context = click.Context(command)
            waiting += filter(None, (command.get_command(context, name) for name in command.list_commands(context)))
    return found


@cache
def words_of_the_code() -> set[str]:
    folders = ("bft", "crypto", "bench", "docs/examples")
    sources = [file.read_text() for folder in folders for file in (ROOT / folder).rglob("*.py")]
    sources.append((ROOT / "deploy/compose.yaml").read_text())
    sources += [token.content for page in PAGES for token in tokens(page) if token.info in ("python", "diff")]
    return set(re.findall(r"\w+", " ".join(sources)))


@cache
def metrics() -> set[str]:
    return all_names()


def without_unit(name: str) -> str:
    return re.sub(r"_(ns|us|ms|s|seconds|minutes)$", "", name)


def unknown_settings(page: Path) -> set[str]:
    """A setting looks like any other name in snake case, so each such name must at least occur in the code.

    The code also has the settings in other units, such as `clock_bound_ns`.  Those do not count, because no file
    accepts them.
    """
    names = set(re.findall(r"\bBFT_\w+", page.read_text()))
    for token in tokens(page):
        if token.type == "code_inline" or token.info == "toml":
            names.update(re.findall(r"^(?!test_|bft_)[a-z]\w*_\w+(?=$| *=)", token.content, re.MULTILINE))
    names -= SETTINGS | OTHER_NAMES | {f"BFT_{key.upper()}" for key in replica._KEYS}
    stems = set(map(without_unit, SETTINGS))
    return {name for name in names if name not in words_of_the_code() or without_unit(name) in stems}


def refused_settings(page: Path) -> set[str]:
    """The keys that a printed command does not accept."""
    accepted = {"--protocol": set(settings.PROTOCOL), "settings set": {*TIMEOUTS, *KeyValue.limit_bounds}}
    refused = set()
    for words, keys in accepted.items():
        for pairs in re.findall(rf"{words}((?: \w+=\S+)+)", "\n".join(code(page))):
            refused |= set(re.findall(r" ([a-z]\w+)=", pairs)) - keys
    return refused


def unknown_options(page: Path) -> set[str]:
    """The options that the prose names without their command, and that no command has."""
    spans = [token.content for token in tokens(page) if token.type == "code_inline" and token.content.startswith("--")]
    parameters = [each for command in commands() for each in command.params]
    known = {name for each in parameters for name in (*each.opts, *each.secondary_opts)}
    for tool in (ROOT / "bench").glob("*.py"):
        known.update(re.findall(r'"(--[\w-]+)"', tool.read_text()))
    return set(re.findall(r"--[a-z][\w-]*", " ".join(spans))) - known - OTHER_OPTIONS - {"--help"}


def unknown_settings_options_and_metrics(page: Path) -> set[str]:
    unknown_metrics = set(re.findall(r"\bbft_\w+", page.read_text())) - metrics() - NOT_METRICS
    return unknown_settings(page) | refused_settings(page) | unknown_options(page) | unknown_metrics


@pytest.mark.parametrize("page", [page for page in PAGES if page.name != "CHANGELOG.md"], ids=name_of)
def test_every_setting_option_and_metric_that_a_page_names_exists(page):
    """The changelog is exempt, because it also names what was removed."""
    assert unknown_settings_options_and_metrics(page) == set()


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("`{}`", "clock_bound_ns"),
        ("`{}`", "clock_skew_ms"),
        ("```toml\n{} = 5\n```", "timeout_min_ns"),
        ("`{}=debug`", "BFT_LOG_LEVELS"),
        ("`bft cluster init c --protocol {}=8`", "pipeline_depth"),
        ("`bft settings set history_seconds=1 {}=8`", "window"),
        ("`{} 3`", "--tll"),
        ("`rate({}[5m])`", "bft_view_changes"),
    ],
)
def test_a_wrong_setting_option_or_metric_is_noticed(text, name, tmp_path):
    page = tmp_path / "page.md"
    page.write_text(text.format(name))
    assert unknown_settings_options_and_metrics(page) == {name}


def test_every_example_in_the_reference_of_commands_is_valid_shell():
    epilogs = "\n\n".join(command.epilog or "" for command in commands())
    examples = re.findall(r"Examples?:\n((?:.+\n?)+)", epilogs)
    assert examples
    checked = subprocess.run(["bash", "-n"], input="\n".join(examples), capture_output=True, text=True, check=False)
    assert checked.stderr == ""
