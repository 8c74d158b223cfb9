// Package target starts the server under test: a node inside the test process, one for each network
// back end.
//
// If MILLRACE_TEST_TCP (and optionally MILLRACE_TEST_WS) is set to host:port, the black-box tests
// run against the server at that address instead.
package target
