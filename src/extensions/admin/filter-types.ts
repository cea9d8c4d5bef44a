// In CEL, values of different types are just unequal, so data.total == "70" fails for no entry, and matches none.

import type { ASTNode } from '@marcbachmann/cel-js'
import { QUOTING } from './filter-advice.js'

/** A test of an expression for equality with literals of one type. */
export interface Equality {
  /** The source text of the expression. */
  operand: string
  type: string
}

/** Leaves out the conditions in macros, whose variables exist only there. */
export function equalitiesIn(node: ASTNode, source: string): Equality[] {
  if (node.op === '&&' || node.op === '||') return node.args.flatMap(side => equalitiesIn(side, source))
  if (node.op === '!_') return equalitiesIn(node.args, source)
  if (node.op !== '==' && node.op !== '!=' && node.op !== 'in') return []

  const [left, right] = node.args
  const [operand, literal] = node.op !== 'in' && left.op === 'value' ? [right, left] : [left, right]
  const literals = node.op === 'in' && literal.op === 'list' ? literal.args : [literal]
  const [type, ...others] = new Set(literals.map(item => (item.op === 'value' ? typeOf(item.args) : undefined)))
  const isField = operand.op === 'id' || operand.op === '.' || operand.op === '[]'
  if (!isField || type === undefined || others.length > 0) return []
  return [{ operand: source.slice(operand.start, operand.end), type }]
}

/** Undefined if `value` can be equal to the literal. */
export function describeMismatch({ operand, type }: Equality, value: unknown): string | undefined {
  const found = typeOf(value)
  if (found === undefined || found === type) return undefined
  return `${operand} is a ${found}, which never equals a ${type}. ${QUOTING}`
}

function typeOf(value: unknown): string | undefined {
  const type = typeof value === 'bigint' ? 'number' : typeof value
  return ['number', 'string', 'boolean'].includes(type) ? type : undefined
}
