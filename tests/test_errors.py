"""Errors cross process boundaries, as in a `multiprocessing.Pool`."""

import copy
import errno
import pickle

import pytest

import discoagent
from discoagent import errors
from discoagent.client.shortages import NoDescriptorError, NoThreadError

SPECIAL = {
    errors.FilterError: ("expected a value", "port >", 7),
    NoDescriptorError: ("no descriptor", errno.EMFILE),
}
PUBLIC = {
    it
    for it in (*vars(errors).values(), *(getattr(discoagent, it) for it in discoagent.__all__))
    if isinstance(it, type) and issubclass(it, Exception)
}
KINDS = sorted({*PUBLIC, NoDescriptorError, NoThreadError}, key=lambda it: it.__name__)


def facts(error):
    return type(error), str(error), error.args, vars(error), getattr(error, "errno", None)


@pytest.mark.parametrize("kind", KINDS)
def test_an_error_survives_pickling_and_copying(kind):
    error = kind(*SPECIAL[kind]) if kind in SPECIAL else kind("text", kind="word", field="port")
    error.add_note("a note")
    protocols = range(pickle.HIGHEST_PROTOCOL + 1)

    loaded = [pickle.loads(pickle.dumps(error, it)) for it in protocols]

    for twin in (*loaded, copy.copy(error), copy.deepcopy(error)):
        assert facts(twin) == facts(error)
        assert (str(twin), twin.__notes__) == (error.message, ["a note"])
