// ESLint configuration for the console and its tests. Paths are relative to the repository root.

import { readFileSync } from 'node:fs';
import js from '@eslint/js';
import globals from 'globals';

const { exclude } = JSON.parse(readFileSync(new URL('tsconfig.json', import.meta.url), 'utf8'));

/** Files that predate the checks. Do not add to this list. */
const UNCHECKED = [
  ...exclude.map(path => path.replace('../../', '')),
  'src/api/console/make-{land,vendor}.mjs',
  'cluster-tests/console/{browser,cluster,console.test,provider,scale}.mjs',
];

export default [
  { ignores: UNCHECKED },
  js.configs.recommended,
  { languageOptions: { globals: globals.browser }, rules: { eqeqeq: ['error', 'smart'], 'no-var': 'error', 'prefer-const': 'error' } },
  // Tests run in Node.js, and pass functions to the browser.
  { files: ['**/*.mjs'], languageOptions: { globals: globals.node } },
];
