declare function loadReadableStream(): unknown
export = loadReadableStream
