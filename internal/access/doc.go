// Package access implements client authentication and authorization. The broker calls it through
// broker.Access. The package sees a connection only as a ClientIdentity.
package access
