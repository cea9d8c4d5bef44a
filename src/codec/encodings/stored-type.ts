/* The type of what JSON returns for a value. */

type Method = (...args: never) => unknown

/** `true` if JSON changes a value of this type, and otherwise `never`. The limit on levels ends a recursive type. */
type Changes<T, Levels extends 0[] = []> = 0 extends 1 & T
  ? never
  : Levels['length'] extends 12
    ? never
    : T extends string | number | boolean
      ? never
      : T extends { toJSON(...args: never): unknown } | Method
        ? true
        : T extends readonly (infer Item)[]
          ? Changes<Item, [...Levels, 0]>
          : T extends object
            ? { [Key in keyof T]-?: Changes<T[Key], [...Levels, 0]> }[keyof T]
            : never

type IsMethod<T> = 0 extends 1 & T
  ? false
  : [T] extends [undefined]
    ? false
    : [T] extends [Method | undefined]
      ? true
      : false

/**
 * What a reader gets for a value that `json()` has stored. A Date is a string, any other value with `toJSON()` is that
 * method's result, and an instance of a class has no methods.
 */
export type Stored<T> = T extends { toJSON(...args: never): infer Json } ? StoredFields<Json> : StoredFields<T>

type StoredFields<T> = [Changes<T>] extends [never]
  ? T
  : T extends ReadonlyMap<unknown, unknown> | ReadonlySet<unknown>
    ? Record<string, never>
    : T extends readonly unknown[]
      ? { [Index in keyof T]: Stored<T[Index]> }
      : { [Key in keyof T as IsMethod<T[Key]> extends true ? never : Key]: Stored<T[Key]> }

/** For a type parameter, this is undecided, so a generic wrapper gets the other overloads of `json()`. */
export type IfChanged<T> = [Changes<T>] extends [never] ? never : unknown
