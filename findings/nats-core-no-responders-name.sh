#!/bin/sh
# @nats-io/nats-core 3.4.0 (npm), Node.js 20 and later.
#
# Expected: each error's `name` equals its class name, so code that cannot rely on instanceof can compare names.
# Observed: NoRespondersError is the only exception. Its name is 'NoResponders'.
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
npm install --silent --no-audit --no-fund --ignore-scripts @nats-io/nats-core@3.4.0
cat >names.cjs <<'JS'
const { errors } = require('@nats-io/nats-core')
const differing = Object.entries(errors).flatMap(([className, Class]) => {
  const { name } = new Class('subject')
  console.log(`${className}: ${name}`)
  return name === className ? [] : [className]
})
process.exitCode = differing.join() === 'NoRespondersError' ? 0 : 1
JS
node names.cjs
