"""Web pages in a real browser get no call through the proxy, apart from a service's own."""

import pytest

from tests.doors.dashboard.browsing import browser
from tests.doors.proxy.world import world

pytestmark = pytest.mark.doors

__all__ = ["browser"]

# Each way in which a page can send a request. It ends when all have failed or succeeded.
TRY_ALL = """async url => {
  const ended = (element, start) => new Promise(resolve => {
    element.onload = element.onerror = element.onopen = resolve;
    start?.(element);
  });
  const shown = (tag, more) => ended(
    Object.assign(document.createElement(tag), more), it => document.body.append(it));
  await Promise.allSettled([
    fetch(url),
    fetch(url, {mode: "no-cors"}),
    fetch(url, {method: "POST", mode: "no-cors", body: "x", referrerPolicy: "no-referrer"}),
    fetch(url, {headers: {"X-Forwarded-For": "10.0.0.1"}}),
    fetch(url, {mode: "no-cors", headers: {"X-Forwarded-For": "10.0.0.1"}}),
    ended(new WebSocket(url.replace("http", "ws"))),
    shown("img", {src: url}),
    shown("script", {src: url}),
    shown("iframe", {src: url}),
  ]);
  await ended(document.body.appendChild(Object.assign(document.createElement("iframe"),
    {name: "target", srcdoc: "x"})));
  await ended(document.querySelector("[name=target]"), () => document.body.appendChild(
    Object.assign(document.createElement("form"), {action: url, method: "POST", target: "target"})
  ).submit());
}"""


def test_a_page_calls_no_other_service(browser):
    with world() as proxy, browser.new_context() as context:
        (name, secret), (other, _) = proxy.service(200), proxy.service(200)
        page, at = context.new_page(), proxy.port
        urls = [f"http://{name}.localhost:{at}/x", f"http://127.0.0.1:{at}/{name}/x"]
        for origin in (
            f"http://127.0.0.1:{proxy.server().port}/",
            f"http://{other}.localhost:{at}/",
        ):
            assert page.goto(origin).status == 200
            for url in urls:
                page.evaluate(TRY_ALL, url)
        assert page.goto(f"http://127.0.0.1:{at}/{other}/").status == 403
        assert secret.calls == []

        assert page.goto(urls[0]).status == 200
        assert page.evaluate("fetch('/y', {method: 'POST'}).then(it => it.status)") == 200
