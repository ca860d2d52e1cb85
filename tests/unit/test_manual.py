"""Every page, section, command, option, make target and piece of code that the manual mentions exists."""

import ast
import re
import shlex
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

from bft.cli.main import bft

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
PAGES = [ROOT / "README.md", *sorted(DOCS.rglob("*.md"))]
CELL_WORDS_MAX = 60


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
        yield [word for word in shlex.split(arguments) if word not in ("...", "${options[@]}")]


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
    folders = ("bft", "crypto", "bench", "deploy", "tests", "findings", ".ci")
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
def test_every_printed_command_has_only_subcommands_and_options_that_exist(page):
    printed = [arguments for line in code(page) for arguments in invocations("bft", line)]
    assert list(filter(None, map(complaint, printed))) == []


@pytest.mark.parametrize("line", ["alice$ bft cluster stat", "for i in 1 2; do bft kv put 'a;b' c --tll 3; done"])
@pytest.mark.usefixtures("only_parsing")
def test_a_wrong_word_in_a_command_is_noticed(line):
    (arguments,) = invocations("bft", line)
    assert "No such" in str(complaint(arguments))


@every_page
def test_every_printed_target_of_make_exists(page):
    targets = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    printed = {word for line in code(page) for words in invocations("make", line) for word in words}
    assert {word for word in printed if re.fullmatch(r"[a-z][a-z-]*", word)} - targets == set()


@pytest.mark.parametrize("page", [page for page in PAGES if page.parent.name != "internals"], ids=name_of)
def test_no_page_for_users_names_a_commit(page):
    prose = " ".join(token.content for token in tokens(page) if token.type in ("text", "code_inline"))
    hashes = re.findall(r"(?<![\w-])(?=\d*[a-f])(?=[a-f]*\d)(?:[0-9a-f]{7}|[0-9a-f]{40})\b", prose)
    assert set(hashes) - {"ed25519"} == set()


@every_page
def test_no_table_cell_is_a_paragraph(page):
    cells = [text.content for opening, text in pairwise(tokens(page)) if opening.type == "td_open"]
    assert [cell for cell in cells if len(cell.split()) > CELL_WORDS_MAX] == []


@every_page
def test_no_row_of_a_table_is_torn_apart(page):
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
    """The spans that name no file or definition. A bare file is in `bft/core`, or beside the last file with a path."""
    folder = ROOT / "bft/core"
    for span in spans:
        if span.startswith("bft/"):
            path = ROOT / span
            folder = path if path.is_dir() else path.parent
            exists = path.exists()
        elif span.endswith(".py"):
            exists = (folder / span).exists() or (ROOT / "bft/core" / span).exists()
        elif re.fullmatch(r"bft[._][\w.]+", span):
            exists = find_spec(span) is not None
        else:
            exists = not re.fullmatch(r"[A-Z]\w+(\.\w+)?|\w*_\w+", span) or span in definitions()
        if not exists:
            yield span


@pytest.mark.parametrize("page", [DOCS / "internals/code.md", DOCS / "consensus.md"], ids=name_of)
def test_every_file_class_and_method_that_a_guide_to_the_code_cites_exists(page):
    spans = [token.content for token in tokens(page) if token.type == "code_inline"]
    assert list(unknown_names(spans)) == []


@pytest.mark.parametrize(
    "span", ["bft/core/gone.py", "gone.py", "bft.core.gone", "Gone", "_on_gone", "Replica.gone", "Ordering.recover"]
)
def test_a_wrong_name_of_code_is_noticed(span):
    assert list(unknown_names([span])) == [span]
