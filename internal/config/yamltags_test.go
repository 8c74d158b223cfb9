package config

import (
	"strings"
	"testing"
)

func TestTagsAreRefused(t *testing.T) {
	const routes = "connectors:\n  a:\n    url: local://\n    out:\n"
	for _, text := range []string{
		"admin:\n  token: !secret admin_token\n",
		"admin:\n  token: !sesame\n",
		"admin:\n  token: !!binary c2VzYW1l\n",
		"admin: !include admin.yaml\n",
		"!tag admin: {}\n",
		routes + "      - from: a\n        to: b\n        where: !payload.test && payload.alarm\n",
		routes + "      - from: a\n        to: b\n        where: ! payload.test\n",
		routes + "      - from: a\n        to: b\n        where: !(payload.a > 1) || payload[\"b\"]\n",
		routes + "      - {from: a, to: b, columns: {c: ! payload.test}}\n",
		routes + "      - '{from: a, to: b, where: ! payload.test}'\n",
	} {
		if _, err := Parse("f", []byte(text)); err == nil || !strings.Contains(err.Error(), "value in quotes") || strings.Contains(err.Error(), "sesame") {
			t.Errorf("%s: %v", text, err)
		}
	}
	for _, text := range []string{
		routes + "      - {from: a, to: b, where: '!payload.test && payload.alarm'}\n",
		routes + "      - from: a\n        to: b\n        where: payload.alarm && !payload.test\n",
		"node:\n  name: !!str 17\n",
		"access:\n  rules: acl\n" + string(encodeContents(map[string]string{RulesKey: "# caf\xe9\n"})),
	} {
		if _, err := Parse("f", []byte(text)); err != nil {
			t.Errorf("%s: %v", text, err)
		}
	}
	if _, err := (&Connector{URL: "local://"}).WithRoutes("routes", "- {from: a, to: b, where: ! payload.test}"); err == nil {
		t.Error("the preview accepts a tag")
	}
}

func TestStoredRouteWithTagOpens(t *testing.T) {
	stored := Document{"connectors.a": entryValue, "connectors.a.url": `"local://"`, "connectors.a.out": `["{from: a, to: b, where: ! payload.test}"]`}
	if c, err := Default().With(stored); err != nil || len(c.Connectors["a"].Out) != 1 {
		t.Errorf("the stored settings do not open: %v", err)
	}
	if err := stored.CheckRouteTags(stored); err != nil {
		t.Errorf("an unchanged route is refused: %v", err)
	}
	for _, routes := range []string{"{from: a, to: b, where: ! payload.test}", "[{from: a, to: b, where: ! payload.test}]"} {
		if (Document{}).Set("connectors.a.out", routes) == nil {
			t.Errorf("%s is accepted as the value of a flag", routes)
		}
	}
	if stored.CheckRouteTags(nil) == nil {
		t.Error("a new route with a tag is accepted")
	}
}
