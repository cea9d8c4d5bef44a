import type { Entry } from '../../common/types/entries.js'
import { type PayloadEncoding, payloadText } from '../admin/payload.js'
import { keyText, readableJson, rowText, withoutJsonEscapes } from './row-text.js'

/** Accents, and what has no width. The marks of other blocks are kept, because they are vowels or change the letter. */
const IGNORED = /[\u0300-\u036f]|\p{Default_Ignorable_Code_Point}/gu
const OTHER_LATIN = /[^\P{Script=Latin}a-zA-Z]/gu
const baseLetters = new Map<string, string>()

/** Finds a text in what a row can show: the key, the headers, and the payload as it is stored, in a column or in hex. */
export function textSearch(search: string, encoding: PayloadEncoding): (entry: Entry<Buffer>) => boolean {
  const typed = rowText(search).trim()
  if (typed === '') return () => true
  const needle = fold(typed).trim()
  const digits = typed.replaceAll(' ', '').toLowerCase()
  // Someone who enters only an ignored character is looking for just that.
  const isIn = (text: string) => (needle === '' ? text.includes(typed) : fold(rowText(text)).includes(needle))
  return entry => {
    if (entry.key !== undefined && (isIn(entry.key) || isIn(keyText(entry.key)))) return true
    if (entry.headers !== undefined && Object.values(entry.headers).some(isIn)) return true
    const text = payloadText(entry, encoding)?.text
    if (text === undefined) return hasBytes(entry.data, digits) || isIn(entry.data.toString())
    return isIn(text) || (text.includes('\\') && (isIn(withoutJsonEscapes(text)) || isIn(readableJson(text))))
  }
}

/** Ends in upper case, because the lower case of a sigma depends on its place in the word. */
function fold(text: string): string {
  const plain = text.normalize('NFKD').replace(IGNORED, '').replace(OTHER_LATIN, baseLetter)
  return plain.toLowerCase().toUpperCase().normalize('NFC')
}

/** Unicode does not decompose a letter with a stroke, such as ł or ø, but it sorts one with its base letter. */
function baseLetter(letter: string): string {
  if (!baseLetters.has(letter)) {
    const { compare } = new Intl.Collator('en', { sensitivity: 'base' })
    baseLetters.set(letter, [...'abcdefghijklmnopqrstuvwxyz'].find(base => compare(base, letter) === 0) ?? letter)
  }
  return baseLetters.get(letter)!
}

/** A match must start at the first digit of a byte. */
function hasBytes(data: Buffer, digits: string): boolean {
  const hex = data.toString('hex')
  let at = hex.indexOf(digits)
  while (at % 2 === 1) at = hex.indexOf(digits, at + 1)
  return at >= 0
}
