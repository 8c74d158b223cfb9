// Package nodetest starts whole nodes in the test's process, for the tests of the packages that a
// node is built from. Such tests are in external test packages, because this package imports theirs.
package nodetest
