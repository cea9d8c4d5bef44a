#!/usr/bin/env bash
# @aws-sdk/client-s3 3.1194.0: a client without a region asks the EC2 instance metadata service for one, even if it has
# a custom endpoint and static credentials. Requests to a self-hosted store are then signed for the region of whichever
# instance runs the process. s3() therefore always passes a region along with a custom endpoint.
#
# Output seen: signed for eu-north-1 after GET /latest/meta-data/placement/region
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
npm install --prefix . --silent --no-audit --no-fund @aws-sdk/client-s3@3.1194.0
cat >check.mjs <<'JS'
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer } from 'node:http'
import { HeadBucketCommand, S3Client } from '@aws-sdk/client-s3'

// One loopback server plays both the metadata service and the store.
let lookup, region
const server = createServer(({ method, url, headers }, response) => {
  if (url.endsWith('/region')) lookup = `${method} ${url}`
  region = headers.authorization?.split('/')[2]
  response.end(url.endsWith('/region') ? 'eu-north-1' : 'token')
})
await once(server.listen(0, '127.0.0.1'), 'listening')
const endpoint = `http://127.0.0.1:${server.address().port}`
process.env.AWS_EC2_METADATA_SERVICE_ENDPOINT = endpoint
const client = new S3Client({ endpoint, credentials: { accessKeyId: 'id', secretAccessKey: 'secret' } })
await client.send(new HeadBucketCommand({ Bucket: 'backups' }))
server.close().closeAllConnections()
console.log(`signed for ${region} after ${lookup}`)
assert.equal(region, 'eu-north-1')
JS
env -i PATH="$PATH" HOME="$work" node --no-warnings check.mjs
