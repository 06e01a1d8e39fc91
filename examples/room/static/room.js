import { join } from "./presence.js";

const $ = (id) => document.getElementById(id);
const name = new URLSearchParams(location.search).get("name")?.trim() || "guest";
const count = (number, one, many) => `${number} ${number === 1 ? one : many}`;

// Names come from other users: they go into the page as text only.
function row(key, metas) {
  const item = $("person").content.firstElementChild.cloneNode(true);
  const part = (selector) => item.querySelector(selector);
  const away = metas.every((meta) => meta.away);
  const hosts = [...new Set(metas.map((meta) => meta.host))].sort();
  const letters = [...key];
  const hue = letters.reduce((sum, it) => (sum * 31 + it.codePointAt(0)) % 360, 0);
  item.classList.toggle("away", away);
  part(".avatar").style.setProperty("--hue", hue);
  part(".avatar").textContent = letters[0].toUpperCase();
  part(".name").textContent = key;
  part(".you").hidden = key !== name;
  part(".tabs").textContent = `${count(metas.length, "tab", "tabs")} on ${hosts.join(" and ")}`;
  part(".state").textContent = away ? "Away" : "Online";
  return item;
}

function show(people) {
  const rows = [...people].sort(([a], [b]) => a.localeCompare(b)).map((each) => row(...each));
  $("people").replaceChildren(...rows);
  $("status").textContent = `${count(people.size, "person is", "people are")} here`;
  $("status").className = "";
}

function complain(reason) {
  $("people").replaceChildren();
  $("status").textContent = reason ? `Refused: ${reason}` : "The server is away. Trying again…";
  $("status").className = "trouble";
}

$("name").value = name;
$("away").onchange = join("room:lobby", {
  payload: () => ({ name, away: $("away").checked }),
  onSync: show,
  onTrouble: complain,
});
