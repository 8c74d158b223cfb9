package tenant

import (
	"testing"

	"github.com/millrace-mq/millrace/topic"
)

func TestGlobalNames(t *testing.T) {
	for local, want := range map[string]string{
		"#": "$tenants/a/#", "/x": "$tenants/a//x", "$SYS/#": "$tenants-sys/a/$SYS/#",
		"$tenants/b/#": "$tenants-sys/a/$tenants/b/#",
		"$share/g/+/x": "$share/a:g/$tenants/a/+/x", "$share/g/$queue/jobs": "$share/g/$queue/a:jobs",
		"$stream/jobs/#": "$stream/a:jobs/#", "$history/1h/#": "$history/1h/$tenants/a/#",
	} {
		if got := ID("a").Filter(local); got != want || ID("a").LocalFilter(got) != local {
			t.Errorf("Filter(%q) = %q, want %q", local, got, want)
		}
	}
}

// A filter matches the same topics inside a tenant as outside, and none of another tenant.
func FuzzMatch(f *testing.F) {
	for _, filter := range []string{"#", "+", "+/#", "+/+/x", "x/#", "$SYS/#", "$tenants/#", "/#"} {
		for _, name := range []string{"x", "/", "ab/b/x", "$SYS/x", "$tenants/ab/x"} {
			f.Add(filter, name)
		}
	}
	f.Fuzz(func(t *testing.T, filter, name string) {
		if topic.ValidateFilter([]byte(filter), 0) != nil || topic.ValidateName([]byte(name), 0) != nil ||
			filterOffset(filter)+queueNameOffset(filter)+queueNameOffset(name) > 0 {
			return
		}
		global, own := []byte(ID("a").Filter(filter)), ID("a").AppendTopic(nil, []byte(name))
		if topic.Match(global, own) != topic.Match([]byte(filter), []byte(name)) || string(ID("a").LocalTopic(own)) != name {
			t.Errorf("%q and %q do not behave like %q and %q", global, own, filter, name)
		}
		if other := ID("ab").AppendTopic(nil, []byte(name)); topic.Match(global, other) {
			t.Errorf("%q matches %q", global, other)
		}
	})
}
