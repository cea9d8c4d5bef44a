#!/usr/bin/env bash
# @dsnp/parquetjs 1.8.9 reads every boolean as false, without an error, from a file that pyarrow 27.0.0 wrote with its
# defaults. The script prints the column as parquetjs reads it, and as hyparquet 1.35.0 does.
#
# Output seen: false,false,false | true,false,true
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
npm install --silent --no-audit --no-fund --ignore-scripts --prefix . @dsnp/parquetjs@1.8.9 hyparquet@1.35.0
python3 -m pip install --quiet --target packages pyarrow==27.0.0
PYTHONPATH=packages python3 - <<'END'
import pyarrow
import pyarrow.parquet

pyarrow.parquet.write_table(pyarrow.table({'paid': [True, False, True]}), 'orders.parquet')
END
cat > main.mjs <<'END'
import parquet from '@dsnp/parquetjs'
import { asyncBufferFromFile, parquetReadObjects } from 'hyparquet'

const reader = await parquet.ParquetReader.openFile('orders.parquet')
const values = []
for await (const row of reader) values.push(row.paid)
await reader.close()

const rows = await parquetReadObjects({ file: await asyncBufferFromFile('orders.parquet') })
console.log(`${values} | ${rows.map(row => row.paid)}`)
END
output=$(node main.mjs)
echo "$output"
[ "$output" = 'false,false,false | true,false,true' ]
