package config

import (
	"strings"
	"testing"
)

func TestLoadReportsQuotasThatCannotApply(t *testing.T) {
	const slow = "client: {message_rate: 1}"
	for text, want := range map[string]string{
		"all: {tenants: ['*'], " + slow + "}\n  one: {tenants: [acme], clients: [door], " + slow + "}":         "",
		"acme: {tenants: [acme], tenant: {max_sessions: 5}}\n  one: {tenants: [acme], " + slow + "}":           "",
		"one: {clients: [$tenants/acme/door], " + slow + "}":                                                   `write 'tenants: ["acme"]' and 'clients: ["door"]'`,
		"one: {tenants: ['acme globex'], " + slow + "}":                                                        "one name per list item",
		"one: {anonymous: true, users: [anna], " + slow + "}":                                                  "an anonymous client has no user",
		"one: {tenants: [acme], users: [anna], tenant: {max_sessions: 5}}":                                     "apply to a whole tenant",
		"a: {clients: ['door-*'], " + slow + "}\n  b: {tenants: [acme], clients: [door-1], " + slow + "}":      "quotas.a comes first",
		"a: {tenants: ['a*'], tenant: {max_sessions: 5}}\n  b: {tenants: [acme], tenant: {max_sessions: 500}}": "quotas.a comes first",
		"one: {users: [], " + slow + "}":                                                                       "quotas.one.users: an empty list",
		"one: {tenants: [], clients: [door], " + slow + "}":                                                    "quotas.one.tenants: an empty list",
		"printed: {users: [], groups: [], tenants: [], clients: [], listeners: [], " + slow + "}":              "",
	} {
		_, err := Load(Source{File: file(t, "quotas:\n  "+text+"\n")})
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s\ngives %v\nwant  %s", text, err, want)
		}
	}
}
