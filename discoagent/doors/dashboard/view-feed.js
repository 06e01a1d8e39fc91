/* The list "What happened". */

let isUnfolded = false;

function renderFeed() {
  const rows = {
    keyOf: line => `${line.key} ${line.t} ${line.target?.[0]}`,
    make: () => el("li", {class: "row"}),
    update: (row, line) => {
      const content = [line.subject, line.text, line.detail, line.target].join("\n");
      if (row.content === content) return;
      row.content = content;
      row.replaceChildren(timeElement(line.t), line.target ? lineElement(line) : foldButton(line));
    },
  };
  const empty = words.length ? "Nothing that fits the filter." : "No event is on record.";
  renderList($("events"), feedLines(view, words, {isUnfolded}), rows, [empty]);
}

function lineElement({target, subject, text, tone, detail}) {
  const link = el(
    "a",
    {class: "what", href: path(...target), tabindex: "-1"},
    el("b", {}, subject),
    el("span", {class: tone}, ` ${text}`),
  );
  return el("div", {}, link, el("p", {class: "by"}, detail));
}

function foldButton({text}) {
  const button = el("button", {class: "fold"}, text);
  button.onclick = () => {
    isUnfolded = true;
    render();
  };
  return button;
}
