// For test_lint.py, which joins the scripts as the page does, because they share one scope.
const js = require("@eslint/js");
const globals = require("globals");

// The window has these too, so a forgotten declaration would go unnoticed.
const CONFUSING = "close closed event length name open origin parent status stop top".split(" ");

module.exports = [
  js.configs.recommended,
  {languageOptions: {sourceType: "script"}},
  {
    files: ["page.js"],
    languageOptions: {globals: globals.browser},
    rules: {"no-restricted-globals": ["error", ...CONFUSING]},
  },
  // These may use neither the browser nor the other scripts, which are their callers.
  {files: ["pure.js"], rules: {"no-unused-vars": "off"}},
];
