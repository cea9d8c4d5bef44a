import { isError, messageOf, WalError, type WalErrorCode } from '../../common/errors.js'
import { isPlainObject } from '../../util/plain-object.js'
import { jsonChange } from './json-change.js'

/** An error as JSON. */
export interface WireError {
  name: string
  message: string
  isWalError?: true | undefined
  /** Only for the errors of a function, because formatting a stack is slow. */
  stack?: string | undefined
  properties?: Record<string, unknown>
  cause?: WireError | undefined
}

/** These have fields of their own. Assigning `__proto__` would change the class of the error. */
const NOT_PROPERTIES = ['name', 'message', 'stack', 'cause', '__proto__']
const BUILT_IN_CLASSES = [TypeError, RangeError, SyntaxError]

/** Keeps the properties that JSON does not change, and one level of `cause`. Accepts anything that can be thrown. */
export function errorToWire(thrown: unknown, withCause = true): WireError {
  if (!isError(thrown) && !isPlainObject(thrown)) return { name: 'Error', message: messageOf(thrown) }

  const { name = 'Error', message = thrown, cause } = thrown as Partial<Error>
  const isKept = ([key, value]: [string, unknown]) => !NOT_PROPERTIES.includes(key) && jsonChange(value) === undefined
  return {
    name: messageOf(name),
    message: messageOf(message),
    isWalError: thrown instanceof WalError || undefined,
    properties: Object.fromEntries(Object.entries(thrown).filter(isKept)),
    cause: withCause && cause !== undefined ? errorToWire(cause, false) : undefined,
  }
}

export function errorFromWire({ name, message, isWalError, stack, properties = {}, cause }: WireError): Error {
  const options = cause && { cause: errorFromWire(cause) }
  const ErrorClass = BUILT_IN_CLASSES.find(builtIn => builtIn.name === name) ?? Error
  const error = isWalError
    ? new WalError(properties['code'] as WalErrorCode, message, options)
    : new ErrorClass(message, options)

  // An assignment would run a setter, such as that of __proto__.
  Object.defineProperties(error, Object.getOwnPropertyDescriptors(properties))
  error.message = message
  if (error.name !== name) error.name = name
  // The stack of this process would only show the code that reads from the connection.
  if (stack !== undefined) error.stack = stack
  return error
}
