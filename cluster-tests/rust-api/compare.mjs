// Compares two API listings as sets of entries. An entry is an item's line, or a member's line after its item's path.

/** Returns the path of the item that an entry belongs to. @param {string} entry */
const owner = entry => entry.split(' ', 1)[0];

/** Returns the entries of a listing, and the subset that declares items. @param {string} listing */
function parse(listing) {
  const declarations = [];
  const entries = [];
  let path = '';
  for (const line of listing.split('\n').filter(line => line && !line.startsWith('#'))) {
    const member = line.trimStart();
    if (member === line) {
      path = owner(line);
      declarations.push(line);
      entries.push(line);
    } else if (/^impl \S+( \+ \S+)+$/.test(member)) {
      entries.push(...member.slice('impl '.length).split(' + ').map(trait => `${path} impl ${trait}`));
    } else {
      entries.push(`${path} ${member}`);
    }
  }
  return { declarations: new Set(declarations), entries: new Set(entries) };
}

/** Returns the paths that name the items of a listing. @param {string} listing */
export const itemPaths = listing => new Set([...parse(listing).declarations].map(owner));

/**
 * Returns the differences that fail the check.
 * @param {string} baseline
 * @param {string} current
 * @param {string} permitted paragraphs that consist of a comment with the reason, and entries
 */
export function compare(baseline, current, permitted) {
  const [before, after] = [parse(baseline), parse(current)];
  const released = itemPaths(baseline);
  // A new item counts as one addition, whatever its members.
  const additions = [...after.entries].filter(
    entry => !before.entries.has(entry) && (released.has(owner(entry)) || after.declarations.has(entry)),
  );
  const paragraphs = permitted.split(/\n\s*\n/).map(text => text.split('\n').filter(Boolean));
  const listed = paragraphs.flat().filter(line => !line.startsWith('#'));
  return {
    removed: [...before.entries].filter(entry => !after.entries.has(entry)),
    added: additions.filter(entry => !listed.includes(entry)),
    stale: listed.filter(entry => !additions.includes(entry)),
    unexplained: paragraphs.filter(lines => !/^# *\S/.test(lines[0])).flat(),
  };
}
