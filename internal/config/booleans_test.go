package config

import (
	"strings"
	"testing"
)

func TestBooleanIsNoName(t *testing.T) {
	const route = "connectors: {a: {url: 'local://', out: [{from: a, "
	for text, isRefused := range map[string]bool{
		"node: {name: true}":                        true,
		"admin: {address: false}":                   true,
		"quotas: {q: {users: [anna, false]}}":       true,
		route + "to: true}]}}":                      true,
		`node: {name: "true"}`:                      false,
		"node: {name: y}":                           false,
		"access: {anonymous: true}":                 false,
		route + "to: b, columns: {is_on: true}}]}}": false,
	} {
		if _, err := Parse("f", []byte(text)); (err != nil) != isRefused || isRefused && !strings.Contains(err.Error(), "is a boolean") {
			t.Errorf("%s: %v", text, err)
		}
	}
}
