// Package rules decides what a client may do: publish, subscribe, and be given messages. Rules are
// asked in their order, and the first that matches decides; where none does, the answer is no.
//
//	Set       all rules, as a file has them: ParseYAML, ParseACL, ParseDynamicSecurity
//	Set.For   what they are for one client: a ClientRules, which answers without allocating
//
// A filter may match more than a client may have. Then subscribing is allowed, and each message is
// asked about (ClientRules.Receive).
//
// The package reads no files. A Set and a ClientRules do not change and may be used by many
// goroutines.
package rules
