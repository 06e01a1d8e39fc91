/* What the page knows, and what its user has chosen to see. */

const snapshot = document.getElementById("snapshot").textContent.trim();
const saved = snapshot ? JSON.parse(snapshot) : null; // the data of a saved page
const present = saved ? Present.fromSaved(saved) : new Present();

let view = present; // the one that is shown
let moment = null; // its time; null: now
let words = []; // of the filter
let opened = null; // the detail: {kind, names, hash}
let skew = 0; // by which the agent's clock is ahead of the browser's

const now = () => (saved ? Date.parse(saved.at) : Date.now() + skew);
const stamp = t => timestamp(t, now());
