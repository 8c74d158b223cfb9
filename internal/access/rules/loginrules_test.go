package rules

import "testing"

func TestOnlyLoginACLObjectDeniesOtherTopics(t *testing.T) {
	open := New([]*Rule{{Allow: true, Actions: allOperations}}, nil)
	for text, want := range map[string]bool{`{"pub": ["a"]}`: false, `[{"permission": "allow", "topic": "a"}]`: true} {
		list, err := ParseLoginRules([]byte(text), new(Client))
		r := open.For(&Client{Rules: list})
		if err != nil || !r.Publish([]byte("a"), 0, false).Allowed || r.Publish([]byte("b"), 0, false).Allowed != want {
			t.Errorf("%s decides wrongly: %v", text, err)
		}
	}
}
