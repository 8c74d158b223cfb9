// Package nodetest starts whole nodes in the test's process, for the tests of a node's components.
// Such tests are in external test packages, because this package imports theirs.
package nodetest
