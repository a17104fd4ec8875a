// Tests the command lines that the console offers to copy.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { readFileSync, readdirSync } from 'node:fs';
import { test } from 'node:test';
import { option, sh } from '../../src/api/console/app/words.js';

const APP = new URL('../../src/api/console/app/', import.meta.url);

/** Returns the words that a shell passes to `printf`. */
const wordsOf = line => execFileSync('sh', ['-c', String.raw`printf '%s\n' ${line}`], { encoding: 'utf8' }).split('\n').slice(0, -1);

test('a shell reads each value as one word', () => {
  for (const value of ['team/app;id;', '$(id)', '`id`', "it's", "a\\'; id; '", 'new york', '*', '~', '#', '"', '', '-33.9,151.2']) {
    assert.deepEqual(wordsOf(sh`list ${value} --to=${value} ${value}/x ${[`--only=${value}`, value]}`),
      ['list', value, `--to=${value}`, `${value}/x`, `--only=${value}`, value]);
  }
});

test('plain values and absent options leave no trace', () => {
  assert.equal(sh`list ${'team/app:v1'} ${option('--from', '')} ${option('--yes', true)} ${option('--for', '4h')} ${[]}`, 'list team/app:v1 --yes --for 4h');
});

test('a value never becomes an option or a key press', () => {
  for (const value of ['--server=https://other.example', '-y', 'a\nid', 'a\x03id', 'a\x1b[201~id']) assert.equal(sh`list ${value}`, '');
  assert.equal(sh`list ${option('--from', 'a\nid')}`, '');
  assert.equal(sh`list ${option('--from', '--yes')} --reason=${'--yes'}`, 'list --from=--yes --reason=--yes');
});

test('every command with a value is built with sh', () => {
  const unquoted = /(?:(?<!\bsh)`|="|<code>)(?:roadstead|docker|podman|kubectl|helm|skopeo|crane|oras|cosign) [^`"<\n]*\$\{.*/g;
  const found = readdirSync(APP).filter(name => name.endsWith('.js'))
    .flatMap(name => (readFileSync(new URL(name, APP), 'utf8').match(unquoted) ?? []).map(text => `${name}: ${text}`));
  assert.deepEqual(found, []);
});
