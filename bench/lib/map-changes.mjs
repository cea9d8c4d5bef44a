// The changes of the `state` group, and a digest with which each recovered Map is checked.

function mix(n) {
  for (let i = 0; i < 2; i++) n = Math.imul(n ^ (n >>> 16), 0x45d9f3b)
  return (n ^ (n >>> 16)) >>> 0
}

/** Every tenth change is a deletion, which has no value. */
export function changeAt(n, keys) {
  return { key: `sku-${mix(n) % keys}`, value: n % 10 === 5 ? undefined : { n, stock: n % 1000, bin: `A-${n % 97}` } }
}

/** The digest of a Map is the sum of these, so it does not depend on the order. */
export function digestOf(key, value) {
  if (value === undefined) return 0
  return mix(mix(Number(key.slice(4))) + mix(value.n) + value.stock + Number(value.bin.slice(2)))
}

/** The digests of the Map after each number of changes from `first` to `last`. */
export function digestsBetween(first, last, keys) {
  const [byKey, digests] = [new Map(), []]
  for (let n = 1, sum = 0; n <= last; n++) {
    const { key, value } = changeAt(n, keys)
    const digest = digestOf(key, value)
    sum += digest - (byKey.get(key) ?? 0)
    byKey.set(key, digest)
    if (n >= first) digests.push(sum)
  }
  return digests
}
