"""Starts Chromium, opens pages in it, and waits for what they show."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import pytest

from tests.waiting import DEADLINE

if TYPE_CHECKING:  # loaded when used: the tests without the mark run without it
    from playwright.sync_api import Browser, Locator, Page

MARKUP = "<img src=x onerror=document.title='run'>"
PROGRAMS = ("chromium", "chromium-browser", "google-chrome")
# Without these Chromium looks for updates and search engines at each start.
QUIET = (
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-gpu",
    "--disable-sync",
    "--no-first-run",
)


def chromium() -> str:
    """Return the path of Chromium; skip the test if that or its driver is missing."""
    pytest.importorskip("playwright", reason="needs playwright: pip install --group doors")
    program = next(filter(None, map(shutil.which, PROGRAMS)), None)
    if program is None:
        pytest.skip("needs chromium: apt-get install chromium")
    return program


def expect(locator: Locator) -> Any:
    """Return the assertions on an element, each of which waits until it holds."""
    from playwright.sync_api import expect

    return expect(locator)


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """Return a running Chromium."""
    program = chromium()
    from playwright.sync_api import expect, sync_playwright

    expect.set_options(timeout=DEADLINE * 1000)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=QUIET)
        yield browser
        browser.close()


@contextmanager
def opened(browser: Browser, address: str, **options: Any) -> Iterator[Page]:
    """Open a page in a context of its own; it must log no error until the block ends."""
    errors: list[str] = []
    context = browser.new_context(**options)
    context.set_default_timeout(DEADLINE * 1000)
    page = context.new_page()
    page.on("console", lambda it: errors.append(it.text) if it.type == "error" else None)
    page.on("pageerror", lambda it: errors.append(str(it)))
    page.goto(address)
    yield page
    context.close()
    assert errors == []
