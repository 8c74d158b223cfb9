package accessfiles

import "testing"

func TestMergeQuotas(t *testing.T) {
	for _, c := range []struct{ base, mine, others, want string }{
		{`{}`, `{"a":1}`, `{"b":2}`, `{"a":1,"b":2}`},
		{`{"a":1}`, `{}`, `{"a":1,"b":2}`, `{"b":2}`},
		{`{"a":1,"b":2}`, `{"a":3,"b":2}`, `{"a":1,"b":4}`, `{"a":3,"b":4}`},
		{`{"a":1}`, `{"a":2}`, `{"a":1}`, `{"a":2}`},
		{`null`, `{"a":2}`, `null`, `{"a":2}`},
	} {
		if got := mergeQuotas(c.base, c.mine, c.others); got != c.want {
			t.Errorf("%s to %s, and %s: %s", c.base, c.mine, c.others, got)
		}
	}
}
