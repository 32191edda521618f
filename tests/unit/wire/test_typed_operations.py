"""The fast way to read an operation of a batch agrees with the one that words the errors."""

from itertools import product

import msgspec

from gorilla.wire.fields import ValidationErrors
from gorilla.wire.operations import _read_field_by_field, read_operation

VALUES = {
    "method": ['"PUT"', '"put"', "null"],
    "path": ['"/a"', '"/\\u00e9\\u00a0"', '""', '"/\\n"', '"\\ud800"', "1"],
    "body": [' {"a": 1} ', "{}", "null", "[]"],
    "idempotencyKey": ['"k"', '""', '"k\\n"', "null"],
}
OTHERS = ["", '"key":"k"', '"other":null', '"p\\u0061th":"/b"', '"body":null']


def test_both_ways_give_the_same_operation_and_the_same_errors():
    members = [["", *(f'"{name}":{one}' for one in values)] for name, values in VALUES.items()]
    texts = ["{" + ",".join(filter(None, some)) + "}" for some in product(*members, OTHERS)]

    for text in [*texts, "[]", "null"]:
        raw, fast, slow = msgspec.Raw(text.encode()), ValidationErrors(), ValidationErrors()

        assert read_operation(0, raw, fast) == _read_field_by_field(0, raw, slow), text
        assert list(fast) == list(slow), text
