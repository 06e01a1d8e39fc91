/* Traffic rules and turns: their list, which is hidden without any, and their part of a detail. */

const RULES_MAX_NARROW = 3; // so that a phone shows services, too
const DETAIL_RULES_MAX = 20;

const ruleKey = rule => `${rule.action} ${selectorOf(rule)}`;
const reasonElement = ({reason}) => reason && el("span", {class: "reason"}, reason);

function renderRules(at) {
  const section = $("rules");
  const rules = view.rules.filter(rule => ruleFits(rule, words));
  const caveat = rulesCaveat(view);
  setHidden(section, !rules.length && !caveat);
  section.parentElement.classList.toggle("ruled", !section.hidden);
  setText(section.querySelector(".caveat"), caveat);
  if (view.rulesError || view.isPast) setText(section.querySelector("h2 .soft"), "");
  else renderCount(section, rules.length, view.rules.length);
  const rows = {
    keyOf: ruleKey,
    make: ruleRow,
    update: (row, rule) => {
      const [effect, , reason, details] = row.children;
      setText(effect, upper(effectOf(rule)));
      setText(reason, rule.reason ?? "");
      setText(details, ruleFacts(view, rule, at));
    },
  };
  renderList(section, rules, rows, [], RULES_MAX_NARROW);
}

function ruleRow(rule) {
  const href = rule.service ? path("service", rule.service) : path("node", rule.node);
  return el(
    "li",
    {class: "row"},
    el("b"),
    el("a", {class: "name mono", href, tabindex: "-1"}, selectorOf(rule)),
    el("span", {class: "reason"}),
    el("span", {class: "by"}),
  );
}

/** Each rule with the command that ends it. */
function rulesPart(rules, at) {
  const caveat = (rules.length > 0 || view.rulesError) && rulesCaveat(view);
  if (!rules.length && !caveat) return null;
  const lines = rules
    .slice(0, DETAIL_RULES_MAX)
    .map(rule =>
      el(
        "li",
        {"data-key": ruleKey(rule)},
        el("p", {}, el("b", {}, upper(effectOf(rule))), " ", mono(selectorOf(rule))),
        reasonElement(rule),
        el("p", {class: "by"}, ruleFacts(view, rule, at)),
        el("p", {class: "by"}, "To end it: ", el("code", {class: "mono"}, endCommand(rule))),
      ),
    );
  const rest = rules.length - lines.length;
  return part(
    "rules",
    "Traffic rules",
    el("ul", {class: "rules"}, ...lines),
    rest > 0 && el("p", {class: "soft"}, `and ${rest} more`),
    caveat && el("p", {class: "caveat"}, caveat),
  );
}
