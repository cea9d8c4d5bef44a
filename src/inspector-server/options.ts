import type { WalOptions } from '../core/types.js'
import { checkOptions, invalidOption, type OptionRule, optionsOf, rules } from '../core/validate.js'

export interface InspectorOptions {
  /**
   * What a request has to bring: as `?token=` with the first one (a cookie has it from then on), or as `Authorization: Bearer`. 16
   * characters or more. Default: a random one, which the inspector has as `token`. False: none is asked for, because something in front of
   * the inspector lets in only whom it knows.
   */
  token?: string | false
  /** True: places of consumers may be changed. Default false: nothing can be. */
  allowChanges?: boolean
  /**
   * Host names that the page may be asked for by, beside `localhost`, `127.0.0.1` and `[::1]`, without port. A request that names another
   * one is refused with 403, so that no web page elsewhere can have its name lead here (DNS rebinding).
   */
  hosts?: readonly string[]
  /**
   * True: requests may come from other machines. Default false: those are refused with 403, where the server tells who asks (node:http,
   * fastify, express, and hono on Node.js do). A proxy on this machine counts as this machine.
   */
  remote?: boolean
  /**
   * Where the page is mounted, such as `/wal/`. Default: what express, fastify and hono say of the route; `/` with node:http.
   */
  path?: string
  /** The limits that the log was opened with, so that the forecast knows what will go. Default: nothing goes. */
  retention?: Pick<NonNullable<WalOptions['retention']>, 'maxSegments' | 'maxBytes' | 'maxAgeMs'>
}

const MIN_TOKEN_LENGTH = 16

const tokenRule: OptionRule = {
  must: `be a string of ${MIN_TOKEN_LENGTH} or more of A-Z a-z 0-9 . _ ~ -, or false`,
  isType: value => typeof value === 'string' || value === false,
  holds: value => value === false || new RegExp(`^[\\w.~-]{${MIN_TOKEN_LENGTH},}$`).test(String(value)),
}

const hostsRule: OptionRule = {
  must: 'be an array of host names without port',
  isType: value => Array.isArray(value) && value.every(name => typeof name === 'string'),
  holds: value => (value as string[]).every(name => /^(\[[\da-f:.]+\]|[\w.-]+)$/i.test(name)),
}

const pathRule: OptionRule = {
  must: "be a path that begins with '/'",
  isType: value => typeof value === 'string',
  holds: value => String(value).startsWith('/'),
}

const optionRules = {
  token: tokenRule,
  allowChanges: rules.boolean,
  hosts: hostsRule,
  remote: rules.boolean,
  path: pathRule,
  retention: optionsOf({
    maxSegments: rules.count,
    maxBytes: rules.count,
    maxAgeMs: rules.count,
    holdForConsumers: { must: 'be as openWal takes it', isType: () => true },
    maxHeldBytes: { must: 'be as openWal takes it', isType: () => true },
    archive: { must: 'be as openWal takes it', isType: () => true },
  }),
}

/** Throws WAL_INVALID_OPTION, and a TypeError for a value of a wrong type. */
export function checkInspectorOptions(options: InspectorOptions): void {
  checkOptions('inspectorFor()', options, optionRules)
  if (options.token === false && options.allowChanges)
    throw invalidOption('inspectorFor() takes allowChanges only with a token: anybody could change the log otherwise')
}
