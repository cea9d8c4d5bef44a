import { walRules } from '../../common/options.js'
import type { WalOptions } from '../../common/types/opening.js'
import { checkOptions, invalidOption, type OptionRule, optionsOf, rules } from '../../common/validate.js'

export interface InspectorOptions {
  /**
   * Access token of at least 16 characters. Open the page with `#token=`, which reaches no access log. Other clients
   * send `Authorization: Bearer` or `?token=`. No cookie is used. Set to false only if a proxy or middleware
   * authenticates requests.
   * @defaultValue A random token, available as `inspector.token`
   */
  token?: string | false | undefined
  /**
   * Allow seeking and deleting consumers. Requires a token.
   * @defaultValue `false`
   */
  allowChanges?: boolean | undefined
  /**
   * Allowed host names, without ports, in addition to `localhost`, `127.0.0.1` and `[::1]`. Requests for other hosts
   * get 403, which prevents DNS rebinding.
   */
  hosts?: readonly string[] | undefined
  /**
   * Accept non-loopback clients. Enforced only if the framework exposes the client address, as all supported ones do on
   * Node.js. A local proxy counts as a loopback client.
   * @defaultValue `false`
   */
  remote?: boolean | undefined
  /**
   * Mount path, such as `/wal/`.
   * @defaultValue The framework's route, or `/` with node:http
   */
  path?: string | undefined
  /**
   * The log's retention limits, for the disk forecast. A follower has no forecast without them.
   * @defaultValue Those of a writer
   */
  retention?: Pick<NonNullable<WalOptions['retention']>, 'maxSegments' | 'maxBytes' | 'maxAgeMs'> | undefined
}

const MIN_TOKEN_LENGTH = 16

const tokenRule: OptionRule = {
  isSecret: true,
  must: `be a string of ${MIN_TOKEN_LENGTH} or more of A-Z a-z 0-9 . _ ~ -, or false`,
  isType: value => typeof value === 'string' || value === false,
  isValid: value => value === false || new RegExp(`^[\\w.~-]{${MIN_TOKEN_LENGTH},}$`).test(String(value)),
}

const hostsRule: OptionRule = {
  must: 'be an array of host names without port',
  isType: value => Array.isArray(value) && value.every(name => typeof name === 'string'),
  isValid: value => (value as string[]).every(name => /^(\[[\da-f:.]+\]|[\w.-]+)$/i.test(name)),
}

const pathRule: OptionRule = {
  must: "be a path that begins with '/'",
  isType: value => typeof value === 'string',
  isValid: value => String(value).startsWith('/'),
}

/** The log's own `retention` object can be passed as it is. Only its limits are used. */
const unusedRule: OptionRule = { must: 'be valid for openWal()', isType: () => true }

const optionRules = {
  token: tokenRule,
  allowChanges: rules.boolean,
  hosts: hostsRule,
  remote: rules.boolean,
  path: pathRule,
  retention: optionsOf({
    ...Object.fromEntries(Object.keys(walRules.retention.options!).map(name => [name, unusedRule])),
    maxSegments: rules.count,
    maxBytes: rules.count,
    maxAgeMs: rules.count,
  }),
}

export function checkInspectorOptions(options: InspectorOptions): void {
  checkOptions('inspectorFor()', options, optionRules)
  if (options.token === false && options.allowChanges)
    throw invalidOption('inspectorFor() accepts allowChanges only with a token. Remove token: false.')
}
