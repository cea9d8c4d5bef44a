#!/bin/sh
# lmdb 3.5.9, Linux.
#
# Expected: a transaction whose callback throws leaves nothing behind. The README calls transaction() ACID compliant.
# Observed: transaction() rejects, but commits the writes before the exception. The other two methods roll back. With
# cache: true, get() still returns the value that transactionSync() has rolled back.
# The value is 1 at first, and each callback writes 2 and throws.
#
# Output seen:
#   transaction, cache false: rejected, get() 2, after reopening 2
#   childTransaction, cache false: rejected, get() 1, after reopening 1
#   transactionSync, cache false: rejected, get() 1, after reopening 1
#   transactionSync, cache true: rejected, get() 2, after reopening 1
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts lmdb@3.5.9
cat >main.mjs <<'END'
import { open } from 'lmdb'

const cases = [['transaction', false], ['childTransaction', false], ['transactionSync', false], ['transactionSync', true]]
for (const [method, cache] of cases) {
  const path = `${method}-${cache}`
  const db = open({ path, cache })
  await db.put('total', 1)
  const fail = async () =>
    db[method](() => {
      db.put('total', 2)
      throw new Error('Not in stock')
    })
  const outcome = await fail().then(() => 'resolved', () => 'rejected')
  const value = db.get('total')
  await db.close()

  const reopened = open({ path })
  console.log(`${method}, cache ${cache}: ${outcome}, get() ${value}, after reopening ${reopened.get('total')}`)
  await reopened.close()
}
END
node main.mjs >output
cat output
diff - output <<'END'
transaction, cache false: rejected, get() 2, after reopening 2
childTransaction, cache false: rejected, get() 1, after reopening 1
transactionSync, cache false: rejected, get() 1, after reopening 1
transactionSync, cache true: rejected, get() 2, after reopening 1
END
