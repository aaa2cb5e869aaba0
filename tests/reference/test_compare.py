"""The comparison fails when it should."""

import pytest
from reference.compare import assert_same


@pytest.mark.parametrize(
    ("ours", "theirs", "differing", "message"),
    [
        ({"a": [{"b": 1}]}, {"a": [{"b": 2}]}, [], "a.0.b: Lockgate 1, reference 2"),
        ({"a": [1]}, {"a": [1, None]}, [], "a.1: Lockgate missing, reference None"),
        ({"a": []}, {"a": None}, [], r"a: Lockgate \[\], reference None"),
        ({"a": [1], "b": 1}, {"a": [2], "b": 2}, ["a.*"], "^b: Lockgate 1, reference 2$"),
        ({"a": 1}, {"a": 1}, ["a"], "a: expected to differ"),
        ({}, {}, [], "yielded nothing"),
    ],
)
def test_reports_each_difference(ours, theirs, differing, message):
    with pytest.raises(AssertionError, match=message):
        assert_same(dict.items, ours, theirs, differing)
