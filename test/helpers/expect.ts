// A setup file runs before every test file, but its imports run once per process, so the tester is registered once.
import './equal-bytes.js'
import './quiet-warnings.js'
