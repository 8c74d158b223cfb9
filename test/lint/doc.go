// Package lint enforces the project's conventions as tests. It checks the import rules (laws.go),
// the length of files and functions, that every package is documented, that every goroutine has a
// documented exit condition, and that no file contains machine-specific paths.
//
// A failure names the file and the fix. Edit the tables in laws.go to add a layer, or to add an
// exception with its reason.
package lint
