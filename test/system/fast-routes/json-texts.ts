/* Generates JSON on both sides of every limit of the WebAssembly check, and JSON with one flaw. */
import type { Random } from '../../helpers/random.js'

export const times = <T>(length: number, create: (i: number) => T): T[] => Array.from({ length }, (_, i) => create(i))

const digits = (random: Random, count: number) => times(count, () => random.below(10)).join('')
const nested = (depth: number) => '['.repeat(depth) + ']'.repeat(depth)

/** Unless `isExact`, JSON.parse() may round the number. */
function number(random: Random, isExact: boolean): string {
  const double = (random.below(1e9) / (1 + random.below(1e4))) * random.pick(1, -1, 1, 1e-9, 1e20)
  if (isExact || random.chance(0.75)) return String(random.pick(random.below(1000), -random.below(10), double, double))
  const long = `${1 + random.below(9)}${digits(random, random.below(20))}`
  const fraction = `${1 + random.below(9)}.${digits(random, 13 + random.below(5))}`
  const exponent = random.below(400)
  const unusual = [`-${long}e${exponent}`, `1E-${exponent}`, '-0', '1.0e+2', double.toPrecision(17)]
  return random.pick(long, `0.${long}`, fraction, ...unusual)
}

function string(random: Random): string {
  const special = ['é', '€', '😀', '"', '\\', '\n', '\x01', '\x7f', '\u2028', '\ufffd', '}', '1e999']
  const piece = () => random.pick('tea', 'a'.repeat(random.below(40)), digits(random, 18), ...special)
  return JSON.stringify(times(random.below(4), piece).join(''))
}

function container(random: Random, isExact: boolean, depth = 0): string {
  const gap = random.pick('', '', '', ' ')
  function member(): string {
    if (depth < 6 && random.chance(0.3)) return container(random, isExact, depth + 1)
    if (random.chance(0.4)) return number(random, isExact)
    return random.chance(0.6) ? string(random) : random.pick('true', 'false', 'null')
  }
  if (random.chance(0.5)) return `[${times(random.below(4), member).join(`,${gap}`)}]`
  return `{${times(random.below(5), () => `${string(random)}:${gap}${member()}`).join(`,${gap}`)}}`
}

/** Valid, with numbers that survive parsing, and without a line feed. */
export function validJson(random: Random): Buffer {
  if (random.chance(0.003)) {
    const length = random.pick(4060 + random.below(40), 65_480 + random.below(70), 150_000)
    return Buffer.from(`["${'x'.repeat(length)}"]`)
  }
  if (random.chance(0.97)) return Buffer.from(container(random, true))
  const spaced = [` ${container(random, true)}`, '{ "a" : 1 }', '[1,\t2]', '[1,\r2]']
  return Buffer.from(random.pick(string(random), '12', nested(60 + random.below(8)), ...spaced))
}

/** May have a number that parsing rounds, or a changed byte. Has no line feed. */
export function doubtfulJson(random: Random): Buffer {
  const bytes = Buffer.from(container(random, false))
  if (random.chance(0.3)) return bytes
  const at = random.below(bytes.length)
  const inserted = random.pick(...'{}[]",:\\ \t\r\0\x1f0-.+eEutn/', '', '', '\xff', '\xc3', nested(300))
  return Buffer.concat([bytes.subarray(0, at), Buffer.from(inserted, 'latin1'), bytes.subarray(at + random.below(2))])
}
