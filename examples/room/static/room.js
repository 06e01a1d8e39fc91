import { join } from "./presence.js";
import { currentUser, signIn, signOut, token } from "./session.js";

const LINES_MAX = 500;

const $ = (id) => document.getElementById(id);
let name;
let push = () => Promise.reject("you are not signed in");
const count = (number, one, many) => `${number} ${number === 1 ? one : many}`;
const copy = (template) => $(template).content.firstElementChild.cloneNode(true);
const hue = (key) => [...key].reduce((sum, it) => (sum * 31 + it.codePointAt(0)) % 360, 0);

// Names and messages come from other users: they go into the page as text only.
function row(key, metas) {
  const item = copy("person");
  const part = (selector) => item.querySelector(selector);
  const away = metas.every((meta) => meta.away);
  const hosts = [...new Set(metas.map((meta) => meta.host))].sort();
  item.classList.toggle("away", away);
  part(".avatar").style.setProperty("--hue", hue(key));
  part(".avatar").textContent = [...key][0].toUpperCase();
  part(".name").textContent = key;
  part(".you").hidden = key !== name;
  part(".tabs").textContent = `${count(metas.length, "tab", "tabs")} on ${hosts.join(" and ")}`;
  part(".state").textContent = away ? "Away" : "Online";
  return item;
}

function line({ name: from, text }) {
  const item = copy("line");
  item.classList.toggle("own", from === name);
  item.style.setProperty("--hue", hue(String(from)));
  item.querySelector(".from").textContent = from;
  item.querySelector(".text").textContent = text;
  return item;
}

// The log stays at its end, also when its size changes, unless the user has scrolled up.
const lines = $("lines");
let following = true;
const follow = () => following && lines.scrollTo(0, lines.scrollHeight);
lines.onscroll = () => (following = lines.scrollHeight - lines.scrollTop - lines.clientHeight < 24);
new ResizeObserver(follow).observe(lines);

function append(item) {
  lines.append(item);
  if (lines.childElementCount > LINES_MAX) lines.firstElementChild.remove();
  following ||= item.matches(".own");
  follow();
}

function receive(event, message) {
  if (event === "new_msg") append(line(message));
  // An application with a database would load the latest lines again instead.
  else if (event === "missed" && !lines.lastElementChild?.matches(".gap")) append(copy("gap"));
}

function show(people) {
  const rows = [...people].sort(([a], [b]) => a.localeCompare(b)).map((each) => row(...each));
  $("people").replaceChildren(...rows);
  $("status").textContent = `${count(people.size, "person is", "people are")} here`;
  $("status").className = "";
}

function complain(reason) {
  $("people").replaceChildren();
  $("status").textContent = reason ? `Refused: ${reason}` : "Disconnected. Trying again…";
  $("status").className = "trouble";
}

// A line appears when it comes back as a broadcast. After a failure it returns to the field.
async function say(submit) {
  submit.preventDefault();
  const field = $("text");
  const text = field.value.trim();
  field.focus();
  if (!text) return;
  field.value = $("unsent").textContent = "";
  try {
    await push("new_msg", { text });
  } catch (reason) {
    field.value = `${text} ${field.value}`.trim();
    $("unsent").textContent = `This may not have been sent: ${reason ?? "the server is away"}.`;
  }
}

function showSession() {
  $("sign-in").hidden = name !== null;
  $("sign-out").hidden = name === null;
  if (name !== null) return;
  lines.replaceChildren();
  sessionStorage.removeItem("away");
  $("away").checked = false;
  $("status").textContent = "Sign in to join the room";
  $("status").className = "";
  $("text").disabled = $("away").disabled = true;
  $("name").focus();
}

// An unreachable server is no sign-out, so wait for its answer.
async function checkSession() {
  for (;;) {
    try {
      name = await currentUser();
      showSession();
      return name !== null;
    } catch {
      await new Promise((resolve) => setTimeout(resolve, 1_000));
    }
  }
}

const submitAndReload = (action) => (submit) => {
  submit.preventDefault();
  action().then(() => location.reload(), (error) => complain(error.message));
};

const payload = () => ({ away: $("away").checked });
$("away").checked = sessionStorage.getItem("away") === "true"; // a reload keeps this tab's choice
$("name").value = new URLSearchParams(location.search).get("name") ?? "";
$("sign-in").onsubmit = submitAndReload(() => signIn($("name").value.trim()));
$("sign-out").onsubmit = submitAndReload(signOut);
$("say").onsubmit = say;
if (await checkSession()) {
  const handlers = { shouldRetry: checkSession, onSync: show, onTrouble: complain, onMessage: receive };
  push = join("room-demo:lobby", { token, payload, ...handlers });
  $("away").onchange = () => {
    sessionStorage.setItem("away", $("away").checked);
    push("update", payload()).catch(complain);
  };
}
