import type { WalError } from '../core/errors.js'
import { checkArgument, invalidOption, type OptionRule } from '../core/validate.js'

const NAME = /^[A-Za-z0-9_-][A-Za-z0-9._-]{0,127}$/

/** Whether a consumer may be called that. */
export function isConsumerName(name: string): boolean {
  return NAME.test(name)
}

const nameRule: OptionRule = {
  must: 'be 1 to 128 of A-Z a-z 0-9 . _ - and not start with a dot',
  isType: value => typeof value === 'string',
  holds: value => isConsumerName(value as string),
}

/** Throws WAL_INVALID_OPTION for what is no name of a consumer, and a TypeError for what is no string. */
export function checkName(call: string, name: string): void {
  checkArgument(call, 'name', name, nameRule)
}

/**
 * Whose file a name leads to that is not listed itself: that of a name which differs in upper and lower case only, on a file system
 * that does not tell them apart (exFAT, NTFS, APFS, ext4 with casefold). Only to be asked where something is there under the name.
 */
export function twinOf(name: string, listed: readonly string[]): string | undefined {
  if (listed.includes(name)) return undefined
  const folded = name.toLowerCase()
  return listed.find(other => other.toLowerCase() === folded)
}

/** The error of a consumer whose checkpoint would be that of its twin. */
export function takenByTwin(name: string, twin: string, directory: string): WalError {
  return invalidOption(
    `consumer('${name}') would have the checkpoint of consumer '${twin}': the file system of ${directory} does not tell upper from lower case. Give it another name`,
  )
}
