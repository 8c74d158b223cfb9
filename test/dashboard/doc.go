// Package dashboard tests the dashboard end to end, in a headless Chromium against a real node.
package dashboard
