// Package rules evaluates ACL rules, which decide whether a client may publish, subscribe and
// receive messages. Rules are checked in order and the first match decides. If no rule matches, the
// operation is denied.
//
//	Set       all rules of one file: ParseYAML, ParseACL, ParseDynamicSecurity
//	Set.For   the ClientRules of one client, which checks topics without allocating
//
// A filter may match more topics than a client may receive. The subscription is then allowed, and
// each message is checked with ClientRules.Receive.
//
// The package does no file I/O. Set and ClientRules are immutable and safe for concurrent use.
package rules
