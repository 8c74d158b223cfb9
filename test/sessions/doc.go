// Package sessions tests that durable sessions and retained messages survive when a real node is
// restarted, killed or paused, while its clients resume as the protocol requires.
package sessions
