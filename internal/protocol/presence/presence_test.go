package presence

import (
	"math"
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/topic"
)

func TestTopics(t *testing.T) {
	for id, want := range map[string]string{
		"sensor-7":          "$presence/sensor-7",
		"a/+#":              "$presence/a%2F%2B%23",
		"$tenants/acme/a/b": "$tenants-sys/acme/$presence/a%2Fb",
	} {
		name := AppendTopic(nil, id)
		if string(name) != want || !IsTopic(name) || ClientID(name) != id {
			t.Errorf("%q has the topic %q, want the status topic %q", id, name, want)
		}
		if !slices.ContainsFunc(Filters[:], func(f string) bool { return topic.Match([]byte(f), name) }) {
			t.Errorf("no filter matches %q", name)
		}
	}
	for _, name := range []string{"", "presence/a", "$presences/a", "$tenants/acme/$presence/a", "$tenants-sys/acme/$events/a"} {
		if IsTopic([]byte(name)) {
			t.Errorf("%q counts as a status topic", name)
		}
	}
}

func TestSummaryAgreesWithStatus(t *testing.T) {
	for _, want := range []Status{
		{State: Online, Since: "2026-12-31T10:00:00.000Z", Order: 1, Client: `","order":"9`},
		{State: Offline, Since: "2026-12-31T10:00:00.120Z", Order: math.MaxUint64, Reason: "lost"},
	} {
		payload := want.Encode()
		if got, err := Decode(payload); got != want || err != nil {
			t.Errorf("%s decodes to %+v, %v", payload, got, err)
		}
		if s := Summarize(payload); s.Online != (want.State == Online) || s.Order != want.Order || string(s.Since) != want.Since {
			t.Errorf("%s has the summary %+v", payload, s)
		}
		for n := range 80 {
			if s := Summarize(payload[:n]); s.Order != 0 {
				t.Errorf("%s has the summary %+v", payload[:n], s)
			}
		}
	}
}
