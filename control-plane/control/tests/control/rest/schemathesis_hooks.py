"""Exceptions that schemathesis.toml cannot express."""

import schemathesis


@schemathesis.hook
def filter_case(context, case):
    """The API accepts `[]` for `{}`, because PHP encodes an empty map that way."""
    return case.body != []
