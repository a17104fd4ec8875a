// Lists the public API of a crate from its rustdoc JSON: one line per item, followed by its members, indented.
//
// The listing names a type by its public path, so it does not depend on private modules. That is why this check does
// not use cargo-public-api, which prints the path of a type's definition.

import { isPublic, publicPaths, variant } from './paths.mjs';
import { Syntax } from './syntax.mjs';

/** @typedef {import('./paths.mjs').Node} Node */

/** Traits that the compiler or its derives implement, and that callers cannot name or rarely rely on. */
const IGNORED_TRAITS = ['Freeze', 'RefUnwindSafe', 'StructuralPartialEq', 'TrivialClone', 'UnsafeUnpin', 'UnwindSafe'];
/** Standard modules whose items are written without a path. */
const PRELUDE_MODULES = ['boxed', 'clone', 'cmp', 'convert', 'default', 'marker', 'option', 'result', 'string', 'vec'];

/** @param {string[]} path the definition of an item in another crate */
function externalName(path) {
  if (!['std', 'core', 'alloc'].includes(path[0])) return path.join('::');
  // The standard library's private modules change between Rust releases.
  const name = path[path.length - 1];
  return PRELUDE_MODULES.includes(path[1]) ? name : `std::${path[1]}::${name}`;
}

/** @param {Node} item */
const exhaustiveness = item => (item.attrs.includes('non_exhaustive') ? ' (non-exhaustive)' : '');

class Lister {
  /** @param {Node} crate @param {Set<string>} preferred */
  constructor(crate, preferred) {
    this.crate = crate;
    /** The items to list. `nameOf` adds the types that have no public path but appear in a public signature. */
    this.paths = publicPaths(crate, preferred);
    this.syntax = new Syntax(id => this.nameOf(id));
  }

  /** @param {number} id */
  nameOf(id) {
    const item = this.crate.index[id];
    if (item?.crate_id !== 0) return externalName(this.crate.paths[id].path);
    const paths = this.paths.get(item) ?? [`{private}::${item.name}`];
    this.paths.set(item, paths);
    return paths[0];
  }

  /** @param {number[]} ids */
  items(ids) {
    return ids.map(id => this.crate.index[id]);
  }

  /** Returns the declaration of a module's item, followed by its members. @param {Node} item @returns {string[]} */
  describe(item) {
    const [kind, value] = variant(item.inner);
    if (kind === 'function') return [this.syntax.function('', value)];
    const generics = value.generics ?? { params: [], where_predicates: [] };
    const syntax = this.syntax.enter(generics.params);
    const signature = syntax.generics(generics, true).join('');
    switch (kind) {
      case 'module':
        return ['mod'];
      case 'use':
        return [`use ${value.source}`];
      case 'constant':
        return [`const ${syntax.type(value.type)}`];
      case 'static':
        return [`static ${value.is_mutable ? 'mut ' : ''}${syntax.type(value.type)}`];
      case 'type_alias':
        return [`type${signature} = ${syntax.type(value.type)}`];
      case 'struct': {
        const [shape, content] = variant(value.kind);
        const fields = this.items(shape === 'tuple' ? content : (content?.fields ?? []));
        const hasPrivate = !fields.every(isPublic);
        // Callers can see the shape of a struct only if they can construct it.
        const form = hasPrivate ? ' (private fields)' : shape === 'plain' ? '' : ` (${shape})`;
        const members = fields.filter(isPublic).map(field => `field ${this.field(field, syntax)}`);
        return [`struct${signature}${form}${exhaustiveness(item)}`, ...members, ...this.impls(item, value.impls)];
      }
      case 'enum': {
        const members = this.items(value.variants).map(member => this.enumVariant(member, syntax));
        return [`enum${signature}${exhaustiveness(item)}`, ...members, ...this.impls(item, value.impls)];
      }
      case 'trait': {
        const bounds = value.bounds.length > 0 ? `: ${syntax.bounds(value.bounds)}` : '';
        const members = this.items(value.items).map(member => {
          const { function: method, assoc_const: constant } = member.inner;
          return this.associated(member, syntax) + (method?.has_body || constant?.value ? ' (provided)' : '');
        });
        const impls = this.impls(item, value.implementations);
        return [`trait${signature}${bounds}${value.is_dyn_compatible ? ' (dyn)' : ''}`, ...members, ...impls];
      }
      default:
        return [kind];
    }
  }

  /** @param {Node} field @param {Syntax} syntax */
  field(field, syntax) {
    return `${field.name}: ${syntax.type(field.inner.struct_field)}`;
  }

  /** @param {Node} item @param {Syntax} syntax */
  enumVariant(item, syntax) {
    const { kind, discriminant } = item.inner.variant;
    let fields = '';
    if (kind.tuple) fields = `(${syntax.types(this.items(kind.tuple).map(field => field.inner.struct_field))})`;
    if (kind.struct) fields = ` { ${this.items(kind.struct.fields).map(field => this.field(field, syntax)).sort().join(', ')} }`;
    return `variant ${item.name}${fields}${discriminant ? ` = ${discriminant.value}` : ''}${exhaustiveness(item)}`;
  }

  /** @param {Node} item a method, associated constant or associated type @param {Syntax} syntax */
  associated({ name, inner }, syntax) {
    if (inner.function) return syntax.function(name, inner.function);
    if (inner.assoc_const) return `const ${name}: ${syntax.type(inner.assoc_const.type)}`;
    const { generics, bounds, type } = inner.assoc_type;
    const scope = syntax.enter(generics.params);
    const [params, clause] = scope.generics(generics, true);
    return `type ${name}${params}${type ? ` = ${scope.type(type)}` : `: ${scope.bounds(bounds)}`}${clause}`;
  }

  /**
   * Returns the members that a type or trait has through its impls. Plain trait impls share one line.
   * @param {Node} owner
   * @param {number[]} ids
   */
  impls(owner, ids) {
    const lines = this.items(ids).flatMap(({ inner }) => this.impl(owner, inner.impl));
    const plain = lines.filter(line => /^impl \S+$/.test(line));
    const joined = plain.length > 0 ? [`impl ${plain.map(line => line.slice('impl '.length)).sort().join(' + ')}`] : [];
    return [...lines.filter(line => !plain.includes(line)), ...joined];
  }

  /** @param {Node} owner @param {Node} impl */
  impl(owner, impl) {
    const { trait, generics } = impl;
    const target = this.crate.index[impl.for.resolved_path?.id];
    // An impl for one of this crate's types is listed only with that type.
    if (target && target !== owner) return [];
    if (impl.blanket_impl || impl.is_negative || (trait && this.isIgnored(impl))) return [];
    const scope = this.syntax.enter(generics.params);
    const type = scope.type(impl.for);
    const syntax = scope.withSelf(type);
    const [params, clause] = syntax.generics(generics);
    const isPlain = target && !params && !clause && !/<[^']/.test(type);
    const members = this.items(impl.items).filter(item => trait || isPublic(item));
    if (!trait) return members.map(item => (isPlain ? '' : `in impl${params} ${type}${clause}: `) + this.associated(item, syntax));
    const types = members.filter(item => item.inner.assoc_type).map(item => this.associated(item, syntax));
    const body = types.length > 0 ? ` { ${types.sort().join('; ')} }` : '';
    return [`impl${params} ${syntax.path(trait)}${isPlain ? '' : ` for ${type}`}${clause}${body}`];
  }

  /** Returns whether a trait impl is of an ignored trait, or names a type that callers cannot obtain. @param {Node} impl */
  isIgnored(impl) {
    let ignored = false;
    const probe = new Syntax(id => {
      const { crate_id: crate, path } = this.crate.paths[id] ?? { crate_id: 0 };
      ignored ||= crate === 0 ? !this.paths.has(this.crate.index[id]) : IGNORED_TRAITS.includes(path.at(-1));
      return '';
    });
    probe.path(impl.trait);
    probe.type(impl.for);
    return ignored;
  }
}

/**
 * Returns the listing of a crate.
 * @param {Node} crate
 * @param {Set<string>} preferred the paths that name items in the baseline, so that an unchanged item keeps its name
 */
export function list(crate, preferred = new Set()) {
  const lister = new Lister(crate, preferred);
  // A pass can reach more types without a public path, and with them more impls of the types that it already listed.
  for (;;) {
    const count = lister.paths.size;
    const blocks = [...lister.paths].map(([item, [path, ...aliases]]) => {
      const [declaration, ...members] = lister.describe(item);
      const lines = new Set([...aliases.map(alias => `also ${alias}`), ...members]);
      return [`${path} ${declaration}`, ...[...lines].sort()].join('\n  ');
    });
    if (lister.paths.size === count) return `${blocks.sort().join('\n')}\n`;
  }
}
