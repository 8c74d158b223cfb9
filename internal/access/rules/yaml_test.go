package rules

import (
	"strings"
	"testing"
)

// Ambiguous rules are an error. They are also returned, because a node may have stored them.
func TestAmbiguousRulesAreRefused(t *testing.T) {
	const rule = "rules:\n  - deny: all\n    "
	for text, want := range map[string]string{
		rule + "users: anna, bert":                       "f:3: \"anna, bert\" is read as one value; for a list, write [anna, bert]",
		rule + "clients: a,b":                            "write [a,b]",
		rule + "topics: salaries/anna, salaries/bert":    "write [salaries/anna, salaries/bert]",
		rule + "groups:\n      - guests, interns":        "write [guests, interns]",
		rule + "users: a\ngroups:\n  guests: anna, bert": "f:5:",
		rule + "users: !not anna":                        "f:3: an unquoted ! starts a YAML tag",
		rule + "users: ! [anna]":                         "f:3: an unquoted ! starts a YAML tag",
		rule + "users: [anna, bert]":                     "",
		rule + "users: 'Smith, Anna'":                    "",
		rule + `certificates: ["CN=a,O=b"]`:              "",
	} {
		set, err := ParseYAML([]byte(text), "f")
		if set == nil || (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, %v; want %s", text, set, err, want)
		}
	}
	if set, _ := ParseYAML([]byte(rule+"users: a, b\n    qos: 3"), "f"); set != nil {
		t.Error("invalid rules are returned")
	}
}

func TestSyntaxErrorsNameTheFix(t *testing.T) {
	for text, want := range map[string]string{
		"rules:\n\t- allow: all\n":                  "indent with spaces",
		"rules:\n  - allow: all\n    topics: [#]\n": "put the topic filter in quotes",
	} {
		if _, err := ParseYAML([]byte(text), "f"); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %s", text, err, want)
		}
	}
}
