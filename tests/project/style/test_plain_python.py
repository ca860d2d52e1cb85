"""`make check` reports dense Python, and accepts the idioms that read well."""

import pytest

from tests.project.style.plain_python import findings


@pytest.mark.parametrize(
    ("source", "advice"),
    [
        ('text = "s" * (count > 1)', "multiplied"),
        ("size = length * self.is_open", "multiplied"),
        ("for each in old if is_full else (): pass", "loop"),
        ("kept = [each for each in (old if is_full else ())]", "loop"),
        ("(remove if sealed else drop)(first)", "called"),
        ("(old if sealed else new).append(first)", "called"),
        ("a if b else c if d else e", "nested"),
        ("low, high = 1, 2", "each line"),
        ("before, now, at = now, cpu(), wall()", "each line"),
        ("if (found := find()) is None: pass", ":="),
        ("keep(found := find())", ":="),
    ],
)
def test_a_dense_construct_is_reported_with_advice(source, advice):
    (finding,) = findings(source)
    assert advice in finding.advice


@pytest.mark.parametrize(
    "source",
    [
        'rule = "-" * width',
        "size = count * (limit or 1)",
        "name = given if given else default",
        "low, high = bounds",
        "batch, self._queue = self._queue, []",
        "if reason := check(): pass",
        "while (piece := read()) is not None: pass",
    ],
)
def test_a_common_idiom_is_accepted(source):
    assert findings(source) == []
