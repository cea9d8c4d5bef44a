// Explains the errors of the CEL evaluator in the terms of someone who knows JSON, SQL or JavaScript.

interface CelError {
  code: string
  summary: string
  range?: { start: number; end: number } | undefined
}

const TYPE_NAMES: Readonly<Record<string, string>> = {
  int: 'an integer',
  uint: 'an integer',
  double: 'a number',
  string: 'a string',
  bool: 'a boolean',
  list: 'a list',
  map: 'an object',
  dyn: 'a field',
  'google.protobuf.Timestamp': 'a time',
  'google.protobuf.Duration': 'a duration',
}

const OPERATORS: readonly (readonly [mistake: RegExp, advice: string])[] = [
  [/\sand\s/i, 'Write && instead of and.'],
  [/\sor\s/i, 'Write || instead of or.'],
  [/(^|[\s(])not[\s(]/i, 'Write ! instead of not.'],
  [/[^=!<>]=(?!=)|===/, 'Write == to compare.'],
  [/[“”‘’`]/, 'Put a string in straight quotes.'],
]

export const QUOTING = 'Write a string in quotes, and a number or a boolean without.'

/** Describes a filter that does not parse, or whose types cannot fit any entry. */
export function explainInvalid(expression: string, error: CelError, variables: readonly string[]): string {
  const code = expression.replace(/"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'/g, '""')
  const habits = OPERATORS.flatMap(([mistake, text]) => (mistake.test(code) ? text : []))
  if (habits.length > 0) return habits.join(' ')

  const list = `Variables: ${variables.join(', ')}.`
  const { start = 0, end = 0 } = error.range ?? {}
  if (error.code === 'unknown_variable') return `${explainName(expression, start, end)} ${list}`
  if (error.code.endsWith('_overload')) return explainFailure(error)
  if (error.code === 'unterminated_string') return 'A string lacks its closing quote.'
  if (!/token|character/.test(error.code)) return `${error.summary}. ${list}`
  const problem =
    start >= expression.trimEnd().length
      ? 'It ends too early: a value or a closing bracket is missing.'
      : `It cannot continue with '${expression.slice(start, end)}' at character ${start + 1}.`
  return `${problem} Use CEL, such as data.cents == 74. ${list}`
}

function explainName(expression: string, start: number, end: number): string {
  const name = expression.slice(start, end)
  const asField = `For a field of the payload, write data.${name}.`
  const isValue = /([=<>]|\[|,|\w\()$/.test(expression.slice(0, start).trimEnd())
  const [word] = /^[\w@./:-]*/.exec(expression.slice(start))!
  return `There is no variable ${name}. ${isValue ? `For a string, write "${word}" in quotes. ` : ''}${asField}`
}

/** Describes an operation that does not fit the types of its operands. */
export function explainFailure({ code, summary }: CelError): string {
  if (code === 'invalid_logical_operand') return 'Each side of && and || must be a condition, such as data.cents > 0.'
  if (code === 'no_matching_overload') return explainCall(summary)
  if (code !== 'no_such_overload') return `${summary}.`

  // The summary names the types, as in 'no such overload: dyn<list<int>> * int' and 'no such overload: !double'.
  let operation = summary.replace('no such overload: ', '').replace(/dyn<(?=\w)/g, '')
  operation = operation.replace(/(?<=\w)<(?:\w|[<>.]|, )*|(?<=\w)>+/g, '')
  const [left = '', operator, right = ''] = operation.split(' ')
  if (operator === undefined) return `Cannot apply ${left[0]} to ${typeName(left.slice(1))}.`
  return `Cannot apply ${operator} to ${typeName(left)} and ${typeName(right)}. ${adviceOn(operator, [left, right])}`.trim()
}

function adviceOn(operator: string, types: string[]): string {
  if (types.includes('google.protobuf.Timestamp'))
    return 'To compare a field with a time, convert it too, as in timestamp(data.at).'
  if (operator === 'in') return 'Write a list, as in data.status in ["paid", "sent"].'
  if (types.every(type => type === 'int' || type === 'double'))
    return operator === '%'
      ? 'Convert the number, as in int(data.cents) % 2.'
      : 'Write 2.0 instead of 2 beside a number of the payload, or convert one side with int() or double().'
  return types.includes('string') ? QUOTING : ''
}

function explainCall(summary: string): string {
  const [, name] = /(\w+)\(/.exec(summary) ?? []
  return `The function ${name}() does not exist, or not for these types. A string has contains(), startsWith(), endsWith(), matches(), lowerAscii() and size().`
}

function typeName(type: string): string {
  return TYPE_NAMES[type] ?? type
}
