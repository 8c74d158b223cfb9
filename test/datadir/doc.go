// Package datadir tests data directory maintenance. It checks that corruption is detected and
// located, that only one process uses a directory and only its owner can read it, and that a backup
// taken under load restores to a crash-consistent state.
package datadir
