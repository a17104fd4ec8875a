// Figures as people read them.

const UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];

export function bytes(count) {
  if (count == null) return '–';
  let unit = 0;
  while (count >= 1024 && unit < UNITS.length - 1) [count, unit] = [count / 1024, unit + 1];
  return `${unit && count < 100 ? count.toFixed(1) : Math.round(count)} ${UNITS[unit]}`;
}

export const number = count => (count ?? 0).toLocaleString('en');
export const counted = (count, one, many = one + 's') => `${number(count)} ${count === 1 ? one : many}`;

export function duration(seconds) {
  if (seconds == null) return 'unknown';
  if (seconds < 120) return `${Math.round(seconds)} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  return seconds < 172800 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86400)} days`;
}

const RELATIVE = new Intl.RelativeTimeFormat('en', { numeric: 'auto' });
const STEPS = [['day', 86400], ['hour', 3600], ['minute', 60]];

export function ago(at, now = Date.now()) {
  const seconds = (at - now) / 1000;
  const step = STEPS.find(([, length]) => Math.abs(seconds) >= length);
  return step ? RELATIVE.format(Math.round(seconds / step[1]), step[0]) : 'just now';
}

export const list = names => new Intl.ListFormat('en').format(names);

/** Quotes `text` so that a shell reads it as one word. Backslashes go outside the quotes, where fish and sh agree on them. */
const shellWord = text => /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replace(/['\\]/g, "'\\$&'")}'`;

/** Returns the words of an option for `sh`, or none if it has no value. `true` is the value of a flag. */
export const option = (name, value) => !value ? [] : value === true ? [name] : /^-/.test(value) ? [`${name}=${value}`] : [name, value];

/**
 * Builds a command line in which every value is quoted. An array holds options, each of which becomes a word. Returns an empty
 * string if quotes cannot make a value safe: a terminal acts on control characters, and the program on an argument that looks like an option.
 */
export function sh([first, ...rest], ...values) {
  let line = first;
  for (const [index, value] of values.entries()) {
    if (/\p{Cc}/u.test(value)) return '';
    if (Array.isArray(value)) {
      const words = value.map(word => String(word).replace(/^(--[\w-]+=)?(.*)$/s, (_, name = '', text) => name + shellWord(text)));
      line = [line.trimEnd(), ...words].join(' ');
    } else if (line.endsWith(' ') && /^-\D/.test(value)) {
      return '';
    } else {
      line += shellWord(String(value));
    }
    line += rest[index];
  }
  return line;
}

export const short = digest => digest.slice(0, digest.indexOf(':') + 13);
/** Shortens every digest in `text`. */
export const shortened = text => text.replace(/sha\d+:[0-9a-f]{64,}/g, short);

/** Returns the CLI command that manages a kind of account. */
export const commandOf = kind => ({ token: 'robot', key: 'access-key' })[kind] ?? kind;
