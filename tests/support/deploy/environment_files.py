"""An ``EnvironmentFile`` with the variables that both systemd and the installer must find in it."""

TEXT = (
    r"""
# hidden=1
  ; hidden='2
export hidden=3
no assignment
comment=debug  # until Friday
after="a b" # c
only= # nothing
hash=a#b
single='a # "b" \n $c'
double="\"\\\$\n ${hash}"
joined='a' "b" c 'd'
inner=it's "so"
escaped=a\b\\c
continued=a\
b
lines='a
hidden=4'
empty=
twice=1
twice=2
"""
    "\t spaced = a b \t\r\nkept=a\\  \nopen='a\n"
)

VARIABLES = {
    "comment": "debug  # until Friday",
    "after": "a b# c",
    "only": "# nothing",
    "hash": "a#b",
    "single": r'a # "b" \n $c',
    "double": r'"\$\n ${hash}',
    "joined": "abc 'd'",
    "inner": 'it\'s "so"',
    "escaped": r"ab\c",
    "continued": "ab",
    "lines": "a\nhidden=4",
    "empty": "",
    "twice": "2",
    "spaced": "a b",
    "kept": "a ",
    "open": "a\n",
}
