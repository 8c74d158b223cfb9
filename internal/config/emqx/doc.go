// Package emqx converts an EMQX 5 configuration to a Millrace configuration, and an acl.conf of
// EMQX 4 or 5 to Millrace ACL rules. Every option is translated, reported with its file and line,
// or refused. An option that affects authentication, authorization or encryption is never ignored,
// and an unknown option is refused. An EMQX 4 configuration is refused as a whole.
package emqx
