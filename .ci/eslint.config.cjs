const js = require('@eslint/js')
const globals = require('globals')

module.exports = [
  js.configs.recommended,
  { files: ['{node,sim}/**/*.js'], languageOptions: { globals: globals.browser } },
  // These run in Node.js, and hand some functions to a browser.
  { files: ['{tests,benches}/**/*.{js,mjs}'], languageOptions: { globals: { ...globals.node, ...globals.browser } } },
]
