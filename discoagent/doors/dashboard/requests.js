/* Requests to discoagent-http, and the form for its token. */

const REQUEST_MS = 45_000; // also the longest silence of the stream, which has a comment every 15 s
const TOKEN_FORM = /^[!-~]{1,4096}$/; // with other text, a request may fail before it is refused

const gate = {
  token: saved ? "" : (sessionStorage.getItem("token") ?? ""),
  entered: null, // while the form is shown: the promise that it is submitted
  openedAt: 0, // when it was last submitted
};

/** Return a response with a status of 2xx. An error of the API has its `status`. */
async function request(path, {headers = {}, signal} = {}) {
  for (;;) {
    const {token} = gate;
    const response = await fetch(path, {
      cache: "no-store",
      signal: signal ?? AbortSignal.timeout(REQUEST_MS),
      headers: TOKEN_FORM.test(token) ? {...headers, Authorization: `Bearer ${token}`} : headers,
    });
    if (response.ok) return response;
    const {error} = await response.json().catch(() => ({}));
    if (!error) throw new Error(`status ${response.status}`);
    if (error.kind !== "token")
      throw Object.assign(new Error(error.message), {status: response.status});
    if (token === gate.token) await (gate.entered ??= askForToken());
  }
}

const ask = async path => (await request(path)).json();

const refusalText = token =>
  TOKEN_FORM.test(token)
    ? "discoagent-http refused this token."
    : "This is refused: a token is one word of ASCII characters, without quotation marks.";

function askForToken() {
  const form = $("gate").querySelector("form");
  document.body.classList.add("gated");
  setText($("gate").querySelector(".bad"), gate.token && refusalText(gate.token));
  $("token").focus();
  changed();
  return new Promise(resolve => {
    form.onsubmit = event => {
      event.preventDefault();
      Object.assign(gate, {token: $("token").value.trim(), entered: null, openedAt: Date.now()});
      sessionStorage.setItem("token", gate.token);
      $("token").value = "";
      document.body.classList.remove("gated");
      resolve();
    };
  });
}

/** A pause between two requests, which `wake` ends early. */
class Pause {
  wake = () => {};

  sleep(ms) {
    return new Promise(resolve => {
      this.wake = resolve;
      setTimeout(resolve, ms);
    });
  }
}
