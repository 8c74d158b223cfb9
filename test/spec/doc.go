// Package spec contains black-box tests for each normative statement of the MQTT 3.1.1 and 5.0
// specifications.
//
// Every statement has an entry in the registry of this package's tests, with either a test or the
// reason why it has none. Subtests are named by version, statement, network back end and transport,
// for example TestMQTT5/MQTT-3.1.2-24/epoll/ws. The lists of statements are in testdata, and
// docs/reference/conformance.md is generated from the registry.
package spec

//go:generate go test . -run TestConformancePage -update
