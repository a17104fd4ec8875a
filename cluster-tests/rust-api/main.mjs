// Compares the public Rust API with its baseline, or records a new baseline. `.ci/api` runs this program.
// Usage: node main.mjs RUSTDOC_JSON [--record]

import { readFileSync, writeFileSync } from 'node:fs';
import { compare, itemPaths } from './compare.mjs';
import { list } from './listing.mjs';

const BASELINE = 'cluster-tests/rust-api/released.txt';
const PERMITTED = 'cluster-tests/rust-api/permitted.txt';
const HEADER = '# The public Rust API of the latest release, recorded by `.ci/api --record`. `also` gives another path to an item.\n';

/** @param {string} path */
const read = path => readFileSync(path, 'utf8');

/** Prints one kind of difference, and fails the check if there is any. @param {string} problem @param {string[]} entries @param {string} advice */
function report(problem, entries, advice) {
  if (entries.length === 0) return;
  console.error(`error: ${problem}:\n${entries.map(entry => `    ${entry}\n`).join('')}${advice}\n`);
  process.exitCode = 1;
}

const [json, option] = process.argv.slice(2);
const baseline = read(BASELINE);
const current = list(JSON.parse(read(json)), itemPaths(baseline));

if (option === '--record') {
  writeFileSync(BASELINE, HEADER + current);
} else if (option) {
  console.error(`error: unknown option ${option}. Usage: .ci/api [--record]`);
  process.exitCode = 2;
} else {
  const { removed, added, stale, unexplained } = compare(baseline, current, read(PERMITTED));
  report('released parts of the public Rust API were removed or changed', removed,
    'Restore them. Keep an old path or signature working from src/compat/, and give the new code a private name.');
  report('the public Rust API has additions', added,
    `Make them pub(crate) or private. If an addition is unavoidable, such as a protobuf field, copy its line to\n${PERMITTED} with the reason.`);
  report(`${PERMITTED} has entries that are not additions`, stale, 'Delete these entries.');
  report(`${PERMITTED} has entries without a reason`, unexplained, 'Start their paragraph with a comment that says why they are unavoidable.');
  if (!process.exitCode) console.log('The public Rust API matches the baseline.');
}
