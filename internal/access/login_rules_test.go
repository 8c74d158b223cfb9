package access

import (
	"testing"

	"github.com/golang-jwt/jwt/v5"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/mqtt"
)

// ACL rules in a token apply even if the node has no rules, and take precedence over the node's
// rules. A token with invalid rules is not accepted.
func TestTokenRulesPrecedeNodeRules(t *testing.T) {
	secret := []byte("a secret that is long enough for it")
	l := open(t, tokenOptions(JWTOptions{Secret: string(secret)}))
	login := func(acl any) (*ClientIdentity, error) {
		p := &ClientIdentity{ClientID: "c1", Remote: outside}
		return p, l.Login(t.Context(), p, []byte(signed(t, jwt.SigningMethodHS256, secret, "", jwt.MapClaims{"sub": "anna", "acl": acl})))
	}
	type rule = map[string]any
	p, err := login([]rule{
		{"permission": "deny", "action": "all", "topic": "home/secret/#"},
		{"permission": "allow", "action": "publish", "topic": "home/${username}/+", "qos": []int{0, 1}, "retain": false},
		{"permission": "allow", "action": "subscribe", "topics": []string{"home/#"}},
	})
	if err != nil {
		t.Fatal(err)
	}
	var node Rules
	common, err := rules.ParseYAML([]byte("rules:\n  - allow: publish\n    topics: [free, home/secret/x]\n"), "rules.yaml")
	if err != nil {
		t.Fatal(err)
	}
	for _, set := range []*rules.Set{nil, common} {
		node.Set(set)
		r := node.For(p)
		for _, c := range []struct {
			topic  string
			qos    byte
			retain bool
			may    bool
		}{{"home/anna/lamp", 1, false, true}, {"home/anna/lamp", 2, false, false}, {"home/anna/lamp", 0, true, false}, {"home/ben/lamp", 0, false, false},
			{"home/secret/x", 0, false, false}, {"free", 0, false, set != nil}} {
			if err := r.Publish([]byte(c.topic), c.qos, c.retain); (err == nil) != c.may {
				t.Errorf("with rules of the node: %t: publish %+v: %v", set != nil, c, err)
			}
		}
		if _, err := r.Subscribe("home/ben/#", 1); err != nil || !r.Receive([]byte("home/ben/x")) || r.Receive([]byte("home/secret/x")) || r.Receive([]byte("other")) {
			t.Errorf("with rules of the node: %t: subscribe: %v", set != nil, err)
		}
	}
	p, err = login([]rule{{"permission": "deny", "action": "subscribe", "topic": "eq #"}, {"permission": "allow", "topics": []string{"eq one/#", "eq two"}}, {"permission": "allow", "action": "subscribe", "topic": "three"}})
	if err != nil {
		t.Fatal(err)
	}
	just := node.For(p)
	// The filter "+" is allowed because it matches the allowed topic "three".
	for filter, may := range map[string]bool{"#": false, "one/#": true, "one/x": false, "two": true, "+": true, "three": true} {
		if _, err := just.Subscribe(filter, 0); (err == nil) != may {
			t.Errorf("subscribe to %s: %v", filter, err)
		}
	}
	if !just.Receive([]byte("one/x")) || just.Publish([]byte("two"), 0, false) != nil || just.Publish([]byte("one/x"), 0, false) == nil {
		t.Error("just one/# and two: one may have one/x, and publish to two alone")
	}
	if p, err := login(map[string][]string{"pub": {"up/${clientid}"}, "sub": {}}); err != nil || node.For(p).Publish([]byte("up/c1"), 0, false) != nil || node.For(p).Publish([]byte("up/c2"), 0, false) == nil {
		t.Errorf("the older form: %v", err)
	}
	for _, bad := range []any{
		"all", []rule{{"permission": "yes", "topic": "x"}}, []rule{{"permission": "deny"}}, []rule{{"permission": "deny", "topic": "a/#/b"}}, []rule{{"permission": "deny", "topic": "eq a/#/b"}},
		[]rule{{"permission": "deny", "topic": "${cert}/x"}}, []rule{{"permission": "deny", "topic": "x", "qos": 3}}, map[string][]string{"publish": {"x"}},
	} {
		if _, err := login(bad); codeOf(err) != 0xff {
			t.Errorf("%v: %v", bad, err)
		}
	}
	if _, err := login(nil); codeOf(err) != mqtt.Success {
		t.Error(err)
	}
}
