'use strict'

// CommonJS, because require() is the only lazy, synchronous import that every bundler follows.
module.exports = () => require('readable-stream')
