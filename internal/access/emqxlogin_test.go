package access

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/access/rules"
)

func TestNestedClaimsAreAttributes(t *testing.T) {
	all, _ := claimAttributes(map[string]any{"role": "admin", "client_attrs": map[string]any{"role": "guest"}})
	if all["role"] != "guest" {
		t.Errorf("got %v", all)
	}
}

func TestClientIDMustEqualItsOverride(t *testing.T) {
	response := httpResponse{Result: resultAllow, ClientID: "own"}
	for id, want := range map[string]loginVerdict{"own": allow, "other": deny} {
		if got, _ := response.applyTo(&ClientIdentity{ClientID: id}); got != want {
			t.Errorf("%s: got %v, want %v", id, got, want)
		}
	}
}

func TestSlashInAValueEvadesNoDenial(t *testing.T) {
	set, err := ParseRules([]byte(`rules: [{deny: publish, topics: ["dev/%c/config"]}, {allow: all}]`), "rules.yaml")
	if err != nil {
		t.Fatal(err)
	}
	own := set.For(&rules.Client{ID: "a/b"})
	if own.Publish([]byte("dev/a/b/config"), 0, false).Allowed || !own.Publish([]byte("dev/a/b/data"), 0, false).Allowed {
		t.Error("the denial must cover exactly dev/a/b/config")
	}
}
