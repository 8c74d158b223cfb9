package config

import (
	"slices"
	"strings"
	"testing"
)

func TestOmittedProtections(t *testing.T) {
	const strict = "listeners: {a: {address: ':1', login: required}, b: {address: ':2'}}"
	load := func(text string) Protections {
		c, err := LoadUnresolved(Source{File: writeTemporary(t, "a.yaml", text)})
		if err != nil {
			t.Fatal(err)
		}
		return c.Completed().Protections(c.Document(), false)
	}
	for _, c := range [][3]string{
		{"access: {anonymous: false}", "{}", "access.anonymous"},
		{"access: {anonymous: false}", "access: {anonymous: auto}", ""},
		{"access: {anonymous: true}", "{}", ""},
		{"access: {jwt: {secret: s, issuer: i}}", "{}", "access.jwt"},
		{"access: {jwt: {secret: s, issuer: i}}", "access: {jwt: {keys: k}}", "access.jwt.issuer"},
		{"access: {crl: c, tenant: t}", "{}", "access.crl access.tenant"},
		{strict, "listeners: {a: {address: ':1'}}", "listeners.a.login"},
		{strict, "listeners: {a: {address: ':1', login: auto}}", ""},
		{strict, "listeners: {b: {address: ':2'}}", ""},
		{strict, "{}", "listeners.a.login"},
	} {
		if got := load(c[1]).ListOmitted(load(c[0]).List()); !slices.Equal(got, strings.Fields(c[2])) {
			t.Errorf("from %s to %s: got %q, want %q", c[0], c[1], got, c[2])
		}
	}
}

func TestProtectionsAreSettings(t *testing.T) {
	for pattern := range protections {
		f, _, found := Default().find(strings.Replace(pattern, "*", "a", 1))
		if pattern != ProgramAccess && (!found || f.isOfCluster != IsClusterProtection(pattern)) {
			t.Errorf("%s is not a setting, or has another scope", pattern)
		}
	}
	if _, err := Parse("a.yaml", []byte("node: {run_without: [rules]}")); err == nil {
		t.Error("an unknown name is accepted")
	}
}
