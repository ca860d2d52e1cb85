"""An author saves her service again and again while one `bft dev` is running."""

import json
import os
import socket
import string
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import bft
from bft.cli.dev.source import Source
from bft.common.config import load_cluster
from bft.errors import ExitCode
from bft.ops.free_addresses import free_base_port
from tests.helpers.processes.cluster import ENVIRONMENT, ProcessCluster, make, wait_until
from tests.helpers.proofs.chromium import Tab, chromium

pytestmark = pytest.mark.e2e

SOURCE = """\
import logging, uuid
from bft.service import ApplicationError, Context, ReadContext, Service, Table, Topic, operation, query, timer
print("imported")

class Notes(Service):
    notes = Table[int, str]()
    added = Topic[str]()

    @operation
    def add(self, ctx: Context, text: str) -> int:
        print("printed", text)
        logging.info("logged %s", text)
        self.notes.put(ctx, ctx.offset, text)
        self.added.emit(ctx, "all", text)
        return ctx.offset

    @operation(role="editor")
    def remove(self, ctx: Context, number: int) -> None:
        self.notes.require(ctx, number)
        self.drop.schedule(ctx, ctx.now, number)

    @timer
    def drop(self, ctx: Context, number: int) -> None:
        self.notes.delete(ctx, number)

    @query
    def texts(self, ctx: ReadContext) -> list[str]:
        return [text for _, text in self.notes.items(ctx, limit=1000)]
"""
WHO = """
    @operation
    def who(self, ctx: Context) -> list[str]:
        return [ctx.client_name, ctx.member, ctx.tenant, ctx.user]
"""
POLICY = """\
access_control = true
[roles]
editor = {}
auditor = {read_tables = ["notes"]}
[grants]
"north/*" = ["editor"]
"south/bob" = ["use-service"]
"south/audit" = ["auditor"]
"""
RETURN = "return ctx.offset"
SAVED_AT = 1_700_000_000  # every save has this time, so Python would take any byte code of the same size for current


def has_ended(group: int) -> bool:
    """Whether every thread of a process group has exited.  Nothing may reap an orphan in a container."""
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # it has gone
            state, _parent, found = (process / "stat").read_text().rpartition(")")[2].split()[:3]
            if int(found) == group and (state != "Z" or len(list((process / "task").iterdir())) > 1):
                return False
    return True


class Author:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.cluster = ProcessCluster(folder / ".bft-dev")
        self.port = free_base_port(1)
        self.url = f"http://127.0.0.1:{self.port}"
        self.command = [sys.executable, "-P", "-m", "bft.cli.main", "dev", "notes:Notes", "--port", str(self.port)]
        self.processes: list[subprocess.Popen[bytes]] = []
        (folder / "notes.py").write_text(SOURCE)

    @property
    def shown(self) -> str:
        return (self.folder / "terminal").read_text()

    def start(self, *options: str, until: str = "ready") -> None:
        self.kill()
        with (self.folder / "terminal").open("w") as out:
            process = subprocess.Popen(
                [*self.command, *options], cwd=self.folder, env=ENVIRONMENT, stdout=out, stderr=out, process_group=0
            )
        self.processes.append(process)
        wait_until(lambda: until in self.shown or process.poll() is not None)
        assert until in self.shown

    def kill(self) -> None:
        """Kill the command, and wait for its children too, which hold the lock and the ports a little longer."""
        while self.processes:
            process = self.processes.pop()
            process.kill()
            process.wait()
            wait_until(partial(has_ended, process.pid))

    def save(self, source: str, name: str = "notes.py") -> str:
        """Save a file as an editor does, and return what the terminal shows for it."""
        before = len(self.shown)
        (self.folder / "draft").write_text(source)
        os.utime(self.folder / "draft", (SAVED_AT, SAVED_AT))
        (self.folder / "draft").replace(self.folder / name)
        wait_until(lambda: "loaded" in self.shown[before:])
        return self.shown[before:]

    def bft(self, line: str, code: int = 0) -> str:
        return self.cluster.bft(*line.split(), "--cluster", self.cluster.directory, code=code).strip()

    def texts(self) -> Any:
        return json.loads(self.bft("query texts"))

    def post(self, path: str, body: bytes, headers: dict[str, str]) -> int:
        try:
            with urllib.request.urlopen(urllib.request.Request(self.url + path, body, headers)) as response:  # noqa: S310
                return int(response.status)
        except urllib.error.HTTPError as error:
            with error:
                return error.code


@pytest.fixture
def idle(tmp_path: Path) -> Iterator[Author]:
    author = Author(tmp_path)
    yield author
    author.kill()


@pytest.fixture
def author(idle: Author) -> Author:
    idle.start()
    return idle


def test_all_commands_work_under_any_name_and_with_every_role(author: Author) -> None:
    number = author.bft("call add text=milk --as zoe")
    assert "milk" in author.bft("table notes --as yves")
    assert "milk" in author.bft("subscribe added/ --offset 1 --count 1 --as xia")
    author.bft(f"call remove number={number} --as zoe")
    assert "tolerates no fault" in author.shown


def test_any_member_calls_from_the_shell_the_sdk_and_the_gateway(author: Author) -> None:
    author.save(SOURCE + WHO)
    assert json.loads(author.bft("call who --as north/alice")) == ["north/alice", "north", "north/", ""]
    assert json.loads(author.bft("call who --as north/portal --user eve"))[1:] == ["north", "north/", "north/eve"]
    assert json.loads(author.bft("call who --as alice")) == ["alice", "owner", "alice", ""]
    with bft.sync.connect(author.cluster.directory, identity="south/bob") as client:
        assert json.loads(client.call(b'["who",{}]').value)[:2] == ["south/bob", "south"]
    assert author.post("/add", b'{"text":"milk"}', {"Bft-As": "east/carol"}) == 200
    assert "east/carol: add(text='milk')" in author.shown
    assert "milk" in author.bft("table notes --as west/dan")
    assert "milk" in author.bft("subscribe added/ --offset 1 --count 1 --as west/dan")
    assert "5 of 5" in author.save(SOURCE + WHO + "# saved")


def test_programs_that_begin_together_get_the_same_new_member(author: Author) -> None:
    def add(name: str) -> None:
        with bft.sync.connect(author.cluster.directory, identity=name, timeout=120) as client:
            client.call(b'["add",{"text":"milk"}]')

    with ThreadPoolExecutor(4) as programs:
        list(programs.map(add, ["north/alice", "north/alice", "north/bob", "north/bob"]))
    assert author.texts() == ["milk"] * 4


def test_an_invalid_name_is_refused_with_a_valid_example(author: Author) -> None:
    for name in ("North/alice", "north/", "north/a/b", "../alice"):
        assert "such as north/alice" in author.bft(f"query texts --as {name}", ExitCode.CONFIGURATION)
        assert author.post("/texts", b"{}", {"Bft-As": name}) == 400


def test_each_call_print_log_line_and_traceback_appears_once(author: Author) -> None:
    author.bft("call add text=milk")
    author.save(SOURCE.replace(RETURN, f"{RETURN} // (len(text) - 3)"))
    author.bft("call add text=tea", ExitCode.FAILED)
    author.texts()
    once = ("add(text='milk')", "printed milk", "logged milk", "ZeroDivisionError", 'notes.py", line 15', "texts()")
    assert [author.shown.count(text) for text in (*once, "imported")] == [1] * len(once) + [2], author.shown


def test_data_ids_and_connections_survive_any_change(author: Author) -> None:
    with bft.sync.connect(author.cluster.directory) as client:
        numbers = [client.call(b'["add",{"text":"%d"}]' % each).value for each in range(150)]  # past a checkpoint
        client.call(b'["remove",{"number":%s}]' % numbers[1])
        wait_until(lambda: len(author.texts()) == 149)
        changed = SOURCE.replace("text: str)", "*, mark: str = '!', text: str)").replace(
            "offset, text", "offset, text + mark"
        )
        changed = changed.replace(RETURN, f"self.added.emit(ctx, 'more', text); {RETURN}").replace("notes", "memos")
        assert "151 of 151" in author.save(changed)
        for _ in range(150):
            client.call(b'["add",{"mark":"?","text":"new"}]')
    assert author.texts() == [f"{each}!" for each in range(150) if each != 1] + ["new?"] * 150


def test_a_call_that_no_longer_succeeds_is_named_and_returns_with_the_old_code(author: Author) -> None:
    author.bft("call add text=milk")
    refusing = SOURCE.replace(RETURN, "raise ApplicationError('closed', 'no more')")
    assert "no longer succeeds: default: add(text='milk') -> closed" in author.save(refusing)
    author.bft("call add text=refused", ExitCode.FAILED)
    author.save(SOURCE)
    assert author.texts() == ["milk"]


def test_a_syntax_error_is_shown_and_loses_nothing(author: Author) -> None:
    author.bft("call add text=milk")
    assert "SyntaxError" in author.save(SOURCE + "def")
    author.bft("call add text=tea")
    author.start(until="SyntaxError")
    author.save(SOURCE)
    wait_until(lambda: "ready" in author.shown)
    assert author.texts() == ["milk", "tea"]


def test_no_version_sees_the_effects_of_importing_another(author: Author) -> None:
    counting = "from tests.helpers import library; library.imports = getattr(library, 'imports', 0) + 1\n"
    counting += SOURCE.replace(RETURN, "return library.imports")
    author.save(counting)
    assert "not loaded" in author.save(counting + "1 / 0")
    assert author.bft("call add text=milk") == "1"
    author.save(counting + "# a comment")
    assert author.bft("call add text=tea") == "1"


@pytest.mark.slow
def test_calls_during_saves_are_executed_once_while_a_timer_is_always_due(author: Author) -> None:
    restless = SOURCE.replace("self.notes.delete(ctx, number)", "self.drop.schedule(ctx, ctx.now, number)")
    versions = [f"{restless}    version = {version}" for version in (2, 3, 1)]
    author.save(restless)
    author.bft(f"call remove number={author.bft('call add text=0')}")
    sent = 1
    with bft.sync.connect(author.cluster.directory, timeout=120) as client, ThreadPoolExecutor(1) as editor:
        saving = editor.submit(lambda: list(map(author.save, versions)))
        while not saving.done() and sent < 1000:
            client.call(b'["add",{"text":"%d"}]' % sent)
            sent += 1
    assert all("loaded Notes" in shown for shown in saving.result())
    assert author.texts() == list(map(str, range(sent)))


def test_saves_are_noticed_without_inotify_watches(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def exhausted(*_: object, **__: object) -> Iterator[None]:
        raise OSError("OS file watch limit reached")

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setattr(sys, "dont_write_bytecode", sys.dont_write_bytecode)
    monkeypatch.setattr("bft.cli.dev.source.watch", exhausted)
    (tmp_path / "notes.py").write_text(SOURCE)
    changes = Source("notes:Notes", {}).watch()
    next(changes)
    (tmp_path / "notes.py").write_text(SOURCE + "# saved")
    assert next(changes)


def test_a_second_file_is_reloaded_too_even_if_it_is_saved_twice_in_one_second(idle: Author) -> None:
    (idle.folder / "notes.py").unlink()
    package = idle.folder / "notes"
    package.mkdir()
    source = "from .marks import MARK\n" + SOURCE.replace("offset, text", "offset, text + MARK")
    (package / "__init__.py").write_text(source)
    (package / "marks.py").write_text("MARK = '!'")
    os.utime(package / "marks.py", (SAVED_AT, SAVED_AT))
    idle.start()
    idle.bft("call add text=milk")
    idle.save("MARK = '?'", "notes/marks.py")
    assert idle.texts() == ["milk?"]


def test_a_file_beside_the_service_is_refused_because_no_release_would_contain_it(author: Author) -> None:
    (author.folder / "marks.py").write_text("MARK = '!'")
    shown = author.save("from marks import MARK; " + SOURCE.replace("offset, text", "offset, text + MARK"))
    assert "notes.py:13: `marks` is not part of the release" in shown


def test_a_saved_policy_decides_new_calls_and_keeps_the_earlier_ones(author: Author) -> None:
    number = author.bft("call add text=milk --as west/dan")
    assert "1 of 1" in author.save(POLICY, "policy.toml")
    for line in ("call add text=tea", "query texts", "subscribe added/ --offset 1 --count 1", "table notes"):
        assert "permission_denied" in author.bft(f"{line} --as west/dan", ExitCode.FAILED)
    assert "milk" in author.bft("table notes --as south/audit")
    remove = f"call remove number={number}"
    assert "role editor; to allow it, edit the policy file" in author.bft(f"{remove} --as south/bob", ExitCode.FAILED)
    with bft.sync.connect(author.cluster.directory, identity="west/dan") as client:
        for denied in (partial(client.call, b'["add","tea"]'), partial(client.query, b'["texts"]'), client.tables):
            with pytest.raises(bft.ApplicationError, match="edit the policy file"):
                denied()
    assert "edit that file" in author.bft("policy grant south/bob editor", ExitCode.CONFIGURATION)
    author.bft(f"{remove} --as north/alice")
    author.bft("dev --skip PT5M")
    assert "2 of 2" in author.save('suspended = ["add", "remove"]\n' + POLICY, "policy.toml")
    assert "suspended" in author.bft("call add text=tea --as south/bob", ExitCode.FAILED)


def test_a_broken_or_deleted_policy_gets_one_line_and_the_previous_one_stays(author: Author) -> None:
    author.save(POLICY, "policy.toml")
    (line,) = author.save(POLICY + "[", "policy.toml").splitlines()
    assert line.startswith("not loaded, so the previous policy stays: policy.toml: not valid TOML")
    assert "loaded Notes" in author.save(SOURCE + "# saved")
    (author.folder / "policy.toml").unlink()
    wait_until(lambda: author.shown.count("the previous policy stays") == 2)
    author.bft("call add text=tea --as west/dan", ExitCode.FAILED)
    author.bft("call add text=tea --as south/bob")
    assert 'did you mean "editor"?' in author.save(POLICY.replace("editor", "editr"), "policy.toml")


def test_a_missing_policy_does_not_start_an_open_cluster(idle: Author) -> None:
    idle.start("--policy", "rights.toml", until="rights.toml")
    assert (idle.processes[-1].wait(), len(idle.shown.splitlines())) == (ExitCode.ENVIRONMENT, 1)


def test_earlier_calls_survive_a_changed_role(idle: Author) -> None:
    (idle.folder / "policy.toml").write_text(POLICY + '"west/portal" = ["act-for-users", "editor"]')
    idle.start()
    for caller in ("north/alice", "west/portal --user eve --role editor"):
        idle.bft(f"call remove number={idle.bft(f'call add text=milk --as {caller}')} --as {caller}")
    assert "4 of 4" in idle.save(SOURCE.replace("editor", "chief"))
    assert "role chief" in idle.bft("call remove number=1 --as north/alice", ExitCode.FAILED)


@pytest.mark.parametrize("calls", [1, 2])
def test_the_last_calls_survive_a_restart_with_a_stricter_policy_but_not_a_reset(author: Author, calls: int) -> None:
    with bft.sync.connect(author.cluster.directory, identity="west/dan") as client:
        for _ in range(calls):
            client.call(b'["add",{"text":"milk"}]')
        author.kill()
    (author.folder / "rights.toml").write_text(POLICY)
    author.start("--policy", "rights.toml")
    author.bft("call add text=tea --as south/bob")
    assert json.loads(author.bft("query texts --as south/bob")) == ["milk"] * calls + ["tea"]
    author.start("--reset")
    assert "0 of 0" in author.shown


def test_a_visible_violation_is_not_loaded_and_its_line_is_named(author: Author) -> None:
    shown = author.save(SOURCE.replace(RETURN, "return uuid.uuid4().int % 10"))
    assert "not loaded" in shown
    assert "notes.py:15: `uuid.uuid4` is random; use `ctx.offset`" in shown


def test_a_violation_in_a_call_fails_it_and_its_line_is_named(author: Author) -> None:
    author.save("SEEN = []; " + SOURCE.replace(RETURN, f"SEEN.append(text); {RETURN}"))
    author.bft("call add text=milk", ExitCode.FAILED)
    assert "notes.py:15: `SEEN` outlives the call" in author.shown
    assert author.texts() == []


def test_a_set_is_ordered_as_on_a_replica(author: Author) -> None:
    author.save(SOURCE.replace("offset, text)", "offset, ''.join({*text}))"))
    author.bft(f"call add text={string.ascii_lowercase[::-1]}")
    assert author.texts() == [string.ascii_lowercase]


def test_a_running_program_continues_after_a_restart_and_no_call_is_repeated(author: Author) -> None:
    with bft.sync.connect(author.cluster.directory, timeout=120) as client:
        for text in (b"a", b"b", b"c"):
            client.call(b'["add",{"text":"%s"}]' % text)
            if text != b"c":
                author.start()
    assert author.texts() == ["a", "b", "c"]


def test_it_starts_after_a_kill_between_a_checkpoint_and_its_save(idle: Author) -> None:
    never_saves = "import asyncio, bft.storage.snapshot as s\ns.SnapshotStore.commit = asyncio.Event().wait\n"
    (idle.folder / "notes.py").write_text(never_saves + SOURCE)
    idle.start()
    with bft.sync.connect(idle.cluster.directory) as client:
        for _ in range(5):
            client.call(b'["add",{"text":"a"}]')
    idle.kill()
    (idle.folder / "notes.py").write_text(SOURCE)
    idle.start()
    idle.bft("call add text=b")
    assert idle.texts() == [*"aaaaab"]


def test_a_taken_port_gives_a_new_cluster_with_the_same_data(author: Author) -> None:
    author.bft("call add text=milk")
    author.kill()
    address = load_cluster(author.cluster.directory).replicas[0].admin
    with socket.create_server((address.host, address.port)):
        author.start()
    assert ("restart the programs" in author.shown, author.texts()) == (True, ["milk"])


@pytest.mark.parametrize("at", ["ctx.now + timedelta(minutes=15)", "ctx.time_ns + 900 * 10**9"], ids=["date", "clock"])
def test_skipping_time_runs_the_timers_that_become_due(author: Author, at: str) -> None:
    source = "from datetime import timedelta\n" + SOURCE.replace("ctx.now, number", f"{at}, number")
    author.save(source)
    author.bft(f"call remove number={author.bft('call add text=milk')}")
    author.bft("dev --skip PT5M")
    assert author.texts() == ["milk"]
    author.bft("dev --skip PT10M")
    assert author.texts() == []
    author.save(source + "# saved")
    assert author.texts() == []


def test_time_is_not_skipped_while_nothing_runs(author: Author) -> None:
    author.kill()
    assert "no `bft dev` is running" in author.bft("dev --skip PT5M", ExitCode.CONFIGURATION)


def test_an_endless_loop_is_refused_so_that_its_correction_is_loaded(author: Author) -> None:
    author.bft("call add text=milk")
    assert "add(text='milk') -> too_much_work" in author.save(SOURCE.replace(RETURN, "while text: len(text)"))
    assert "too_much_work" in author.bft("call add text=tea --timeout 120", ExitCode.FAILED)
    assert "notes.py:15: the call took more than" in author.shown
    author.save(SOURCE)
    assert author.texts() == ["milk"]


def test_subscribers_continue_after_an_earlier_call_has_come_to_emit_more_events(author: Author) -> None:
    author.bft(f"call remove number={author.bft('call add text=milk')}")
    author.save(SOURCE.replace(RETURN, f"[self.added.emit(ctx, 'more', text) for _ in range(9)]; {RETURN}"))
    assert int(author.bft("call add text=tea")) > 10
    assert "tea" in author.bft("subscribe added/all/ --offset 1 --count 2")


def test_a_renamed_argument_keeps_its_values(author: Author) -> None:
    author.bft("call add text=milk")
    shown = author.save(SOURCE.replace(" text", " word").replace("[text", "[word").replace("def words", "def texts"))
    assert "earlier calls of add now pass their `text` as `word`" in shown
    assert author.texts() == ["milk"]


def test_a_rebuild_follows_declared_renames(author: Author) -> None:
    author.bft("call add text=milk")
    source = SOURCE.replace("import logging", "from typing import Annotated\nfrom bft.service import *\nimport logging")
    source = source.replace("(Service):", "(Service):\n    version = 2")
    source = source.replace("@operation\n    def add(", "@operation(renamed_from={2: 'add'})\n    def write(")
    source = source.replace("text: str)", "word: Annotated[str, renamed_from(2, 'text')] = '')")
    assert "1 of 1 earlier calls succeed" in author.save(source.replace(", text)", ", word)"))
    author.bft("call write word=tea")
    assert author.texts() == ["milk", "tea"]


def test_a_signal_ends_a_hang_in_a_library_and_names_its_line(author: Author) -> None:
    author.save("from tests.helpers import library; " + SOURCE.replace(RETURN, "while text: library.sleep(1)"))
    author.bft("call add text=milk --timeout 2", ExitCode.UNAVAILABLE)
    wait_until(lambda: "logged milk" in author.shown)
    author.processes[-1].terminate()
    assert (author.processes[-1].wait(), "notes.py:15, in add" in author.shown) == (0, True)


def test_the_directory_of_a_real_cluster_is_refused(idle: Author) -> None:
    real = make(idle.folder / "real").directory
    before = sorted(real.rglob("*"))
    idle.start("--cluster", "real", "--reset", until="belongs to a real cluster")
    assert (idle.processes[-1].wait(), sorted(real.rglob("*"))) == (ExitCode.CONFIGURATION, before)


def test_only_its_own_page_can_use_the_gateway(author: Author) -> None:
    own = {"Origin": author.url, "Sec-Fetch-Site": "same-origin"}
    others = [own | {"Sec-Fetch-Site": "same-site"}, own | {"Host": "example.com"}, {"Origin": "http://example.com"}]
    assert [author.post("/texts", b"{}", headers) for headers in (own, *others)] == [200, 403, 403, 403]
    assert [author.post("/texts", b"{}", headers | {"Bft-As": "north/eve"}) for headers in others] == [403] * 3
    assert [author.post("/callers.json", b"", headers) for headers in others] == [403] * 3
    assert not (author.cluster.directory / "members").exists()


@pytest.fixture
def page(author: Author, tmp_path: Path) -> Iterator[Tab]:
    with chromium(tmp_path / "profile") as tab:
        tab.call("Page.navigate", url=author.url)
        wait_until(lambda: tab.evaluate("document.querySelector('.opblock') !== null"))
        yield tab


@pytest.mark.slow
@pytest.mark.needs("chromium")
def test_the_page_groups_the_calls_and_puts_receipts_last(page: Tab) -> None:
    shown = page.evaluate(
        "Array.from(document.querySelectorAll('[data-tag], [data-path]'), ({ dataset }) => dataset.tag ?? dataset.path)"
    )
    assert shown == [
        *("Operations", "/add", "/remove", "Queries", "/texts"),
        *("Tables", "/tables/list", "/tables/get", "/tables/page", "Events", "/subscribe"),
        *("Receipts", "/add/receipt", "/remove/receipt", "/texts/receipt", "/receipt"),
    ]


@pytest.mark.slow
@pytest.mark.needs("chromium")
def test_the_page_describes_each_error_once(page: Tab) -> None:
    page.evaluate(
        "for (const each of document.querySelectorAll('.opblock-post .opblock-summary-control')) each.click()"
    )
    wait_until(lambda: page.evaluate("!document.querySelector('.opblock-post:not(:has(.responses-table))')"))
    assert page.evaluate("document.querySelector('#viewer').textContent").count("The body is too large.") == 1


@pytest.mark.slow
@pytest.mark.needs("chromium")
def test_the_page_calls_under_the_chosen_name_and_shows_its_rows_as_text(author: Author, tmp_path: Path) -> None:
    with chromium(tmp_path / "profile") as tab:

        def element(selector: str) -> str:
            found = f"document.querySelector({selector!r})"
            wait_until(lambda: tab.evaluate(f"{found} !== null"))
            return found

        def execute(path: str, body: str = "") -> Any:
            block = f'.opblock:has([data-path="{path}"])'
            tab.evaluate(f"{element(f'{block} .opblock-summary-control')}.click()")
            field = element(f"{block} textarea")
            if body:
                tab.evaluate(f"{field}.focus(); {field}.select()")
                tab.call("Input.insertText", text=body)
            tab.evaluate(f"{element(f'{block} .execute')}.click()")
            return tab.evaluate(f"{element(f'{block} .live-responses-table')}.innerText")

        tab.call("Page.navigate", url=author.url)
        tab.evaluate(f"{element('#names button:last-child')}.click()")
        execute("/add", '{"text": "<img src=x>"}')
        assert "south/bob: add(" in author.shown
        assert tab.evaluate(f"{element('#tables td:last-child')}.textContent") == "<img src=x>"
        author.save(POLICY, "policy.toml")
        wait_until(lambda: "south/bob may not read" in tab.evaluate(f"{element('#tables')}.textContent"))
        tab.evaluate(f"{element('#caller')}.select()")
        tab.call("Input.insertText", text="south/audit")
        tab.evaluate("document.activeElement.blur()")
        assert tab.evaluate(f"{element('#tables td:last-child')}.textContent") == "<img src=x>"
        loaded = tab.evaluate("performance.getEntriesByType('resource').map((each) => each.name)")
    assert all(name.startswith(author.url) for name in loaded)
