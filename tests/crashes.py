"""A pytest plugin: a test fails if a program has crashed or logged a traceback during it.

`Running` judges its process when it is closed. The hook here also judges the open ones after each
test, so that a process which several tests share fails the test that has caused the fault.
"""

import pytest

from tests import processes


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown():
    result = yield
    processes.judge_open()
    return result
