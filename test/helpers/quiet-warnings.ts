// Thousands of tests fail a log on purpose. Node.js prints warnings from a listener, which is wrapped to skip those.
for (const print of process.listeners('warning')) {
  process.off('warning', print)
  process.on('warning', warning => warning.name === 'WalrusWarning' || print(warning))
}

export {}
