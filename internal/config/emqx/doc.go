// Package emqx converts an emqx.conf into a configuration, and an acl.conf into rules. A setting
// without an equivalent is reported with its line. It is an error if leaving it out would let in
// more clients, or allow or deny something else.
package emqx
