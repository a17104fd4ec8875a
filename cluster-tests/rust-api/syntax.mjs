// Formats the types and signatures of rustdoc's JSON as Rust. Function parameters lose their names, and generic
// parameters are numbered, because callers cannot observe either name.

import { variant } from './paths.mjs';

/** @typedef {import('./paths.mjs').Node} Node */

/** Wraps a comma-separated list in angle brackets, unless it is empty. @param {string[]} list */
const angled = list => (list.length > 0 ? `<${list.join(', ')}>` : '');

export class Syntax {
  /**
   * @param {(id: number) => string} nameOf returns the name of a type or trait
   * @param {string[]} scope the generic parameters in scope
   * @param {string} self the type to write as `Self`
   */
  constructor(nameOf, scope = [], self = '') {
    this.nameOf = nameOf;
    this.scope = scope;
    this.self = self;
  }

  /** Returns the formatter for the scope that declares `params`. @param {Node[]} params */
  enter(params) {
    return new Syntax(this.nameOf, [...this.scope, ...params.map(param => param.name)], this.self);
  }

  /** Returns a formatter that writes `type` as `Self`. @param {string} type */
  withSelf(type) {
    return new Syntax(this.nameOf, this.scope, type);
  }

  /** @param {string} name a type parameter, const parameter or lifetime */
  parameter(name) {
    const index = this.scope.lastIndexOf(name);
    return index < 0 ? name : `${name.startsWith("'") ? "'l" : 'T'}${index}`;
  }

  /** @param {Node} node @returns {string} */
  type(node) {
    const [kind, value] = variant(node);
    switch (kind) {
      case 'primitive':
        return value;
      case 'generic':
        return this.parameter(value);
      case 'resolved_path': {
        const path = this.path(value);
        return path === this.self ? 'Self' : path;
      }
      case 'tuple':
        return `(${this.types(value)}${value.length === 1 ? ',' : ''})`;
      case 'slice':
        return `[${this.type(value)}]`;
      case 'array':
        return `[${this.type(value.type)}; ${this.parameter(value.len)}]`;
      case 'borrowed_ref': {
        const lifetime = value.lifetime && value.lifetime !== "'_" ? `${this.parameter(value.lifetime)} ` : '';
        return `&${lifetime}${value.is_mutable ? 'mut ' : ''}${this.type(value.type)}`;
      }
      case 'impl_trait':
        return `impl ${this.bounds(value)}`;
      case 'dyn_trait': {
        const traits = value.traits.map((/** @type {Node} */ bound) => ({ trait_bound: bound }));
        return `dyn ${this.bounds(value.lifetime ? [...traits, { outlives: value.lifetime }] : traits)}`;
      }
      case 'function_pointer':
        return this.enter(value.generic_params).function('', value);
      case 'qualified_path': {
        // The shorthand `T::Item` has a trait without a path.
        const trait = value.trait?.path ? ` as ${this.path(value.trait)}` : '';
        return `<${this.type(value.self_type)}${trait}>::${value.name}${this.arguments(value.args)}`;
      }
      default:
        throw new Error(`cannot format a type of kind ${kind}; add it to cluster-tests/rust-api/syntax.mjs`);
    }
  }

  /** @param {Node[]} nodes */
  types(nodes) {
    return nodes.map(node => this.type(node)).join(', ');
  }

  /** @param {Node} node @returns {string} */
  path(node) {
    return this.nameOf(node.id) + this.arguments(node.args);
  }

  /** @param {Node} node @returns {string} */
  arguments(node) {
    if (!node) return '';
    if (node.parenthesized) return `(${this.types(node.parenthesized.inputs)})${this.output(node.parenthesized.output)}`;
    /** @type {{ args: Node[], constraints: Node[] }} */
    const { args, constraints } = node.angle_bracketed;
    return angled([
      ...args
        .filter(arg => arg.lifetime !== "'_")
        .map(arg => (arg.type ? this.type(arg.type) : this.parameter(arg.lifetime ?? arg.const.expr))),
      ...constraints.map(({ name, binding }) =>
        binding.equality ? `${name} = ${this.type(binding.equality.type)}` : `${name}: ${this.bounds(binding.constraint)}`),
    ]);
  }

  /** @param {Node[]} nodes @returns {string} */
  bounds(nodes) {
    const bounds = nodes.map(({ trait_bound: bound, outlives, use }) => {
      if (bound) return (bound.modifier === 'maybe' ? '?' : '') + this.enter(bound.generic_params).path(bound.trait);
      if (outlives) return this.parameter(outlives);
      return `use<${use.map((/** @type {Node} */ captured) => this.parameter(variant(captured)[1])).join(', ')}>`;
    });
    return bounds.sort().join(' + ');
  }

  /**
   * Returns the parameter list and the `where` clause. All bounds go in the clause, wherever the source has them.
   * @param {{ params: Node[], where_predicates: Node[] }} generics
   * @param {boolean} lifetimes whether to list lifetime parameters, which a function or `impl` shows by using them
   */
  generics({ params, where_predicates: predicates }, lifetimes = false) {
    const declared = [];
    /** @type {Set<string>} */
    const clauses = new Set();
    /** @param {string} subject @param {Node[]} bounds */
    const require = (subject, bounds, syntax = /** @type {Syntax} */ (this)) =>
      bounds.forEach(bound => clauses.add(`${subject}: ${syntax.bounds([bound])}`));
    /** @param {string} subject @param {string[]} others */
    const outlive = (subject, others) => require(this.parameter(subject), others.map(outlives => ({ outlives })));

    for (const { name, kind } of params) {
      if (kind.lifetime) {
        if (lifetimes) declared.push(this.parameter(name));
        outlive(name, kind.lifetime.outlives);
      } else if (kind.const) {
        declared.push(`const ${this.parameter(name)}: ${this.type(kind.const.type)}`);
      } else if (!kind.type.is_synthetic) {
        declared.push(this.parameter(name) + (kind.type.default ? ` = ${this.type(kind.type.default)}` : ''));
        require(this.parameter(name), kind.type.bounds);
      }
    }
    for (const { bound_predicate: bound, lifetime_predicate: lifetime } of predicates) {
      if (bound) require(this.type(bound.type), bound.bounds, this.enter(bound.generic_params));
      else outlive(lifetime.lifetime, lifetime.outlives);
    }
    return [angled(declared), clauses.size > 0 ? ` where ${[...clauses].sort().join(', ')}` : ''];
  }

  /** @param {Node} node */
  output(node) {
    return node && node.tuple?.length !== 0 ? ` -> ${this.type(node)}` : '';
  }

  /** @param {string} name @param {Node} node a function or a function pointer @returns {string} */
  function(name, { header, sig, generics = { params: [], where_predicates: [] } }) {
    const syntax = this.enter(generics.params);
    const [params, clause] = syntax.generics(generics);
    const qualifiers = ['const', 'async', 'unsafe'].filter(word => header[`is_${word}`]);
    const inputs = sig.inputs.map((/** @type {[string, Node]} */ [parameter, node]) => {
      const type = syntax.type(node);
      if (parameter !== 'self') return type;
      return type.endsWith('Self') ? type.replace(/Self$/, 'self') : `self: ${type}`;
    });
    const head = [...qualifiers, 'fn', name].join(' ').trimEnd();
    return `${head}${params}(${inputs.join(', ')})${syntax.output(sig.output)}${clause}`;
  }
}
