// Package adminapi defines the requests and responses of the admin API. Package admin serves them,
// and the command-line tools send them. The OpenAPI description is generated from these types, so a
// change here is a change of the API's contract; see docs/reference/admin-api.md.
package adminapi
