// Package hostile runs attacks that are known from other brokers against a node. It checks that
// each attack ends with an error or a closed connection, that memory use stays bounded, and that
// other clients are still served.
//
// The attacks are numbered. Each number is called a row and appears at the start of the test's
// name, as in TestRow03PartialConnect. Resource exhaustion tests have no row. The tests up to Row25
// run on both network back ends. While they run, two other clients (the witness) continuously
// exchange messages and must never lose one. Authentication and authorization are tested in
// access_test.go.
//
// A few rows are tested in the packages that they concern:
//   - another user's session (35, 36) in internal/node
//   - peers without a certificate (41) in internal/cluster/mesh
//   - redrive of dead letters (44) in internal/queues
//   - the admin API (45) in internal/node/admin
package hostile
