package retained

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// Levels lists the topic tree level by level, with any page size, and reports whether each level
// has descendants.
func TestLevels(t *testing.T) {
	s := New(Limits{})
	topics := []string{"/nameless", "a", "a/b", "a/b/c", "a b/c", "b/x/y", "b/x/z", "ü/1"}
	for i := range 50 {
		topics = append(topics, fmt.Sprintf("many/%02d/deep/%d", i, i))
	}
	for _, name := range topics {
		if err := s.Set(&message.Message{Topic: []byte(name), Payload: []byte("x"), Retain: true}); err != nil {
			t.Fatal(err)
		}
	}
	for under, want := range map[string]string{
		"": "/ a./ a b/ b/ many/ ü/", "/": "nameless.", "a/": "b./", "a/b/": "c.", "b/": "x/", "b/x/": "y. z.", "ü/": "1.", "c/": "", "many/07/": "deep/",
	} {
		for limit := 1; limit < 9; limit++ {
			var got []string
			var after *string
			for {
				page := s.Levels(under, after, limit)
				if len(page) == 0 {
					break
				}
				for _, l := range page {
					text := l.Name
					if l.Retained {
						text += "."
					}
					if l.Below {
						text += "/"
					}
					got = append(got, text)
				}
				after = &page[len(page)-1].Name
			}
			if strings.Join(got, " ") != want {
				t.Errorf("under %q in pages of %d: %q, want %q", under, limit, got, want)
			}
		}
	}
	if n := len(s.Levels("many/", nil, 1000)); n != 50 {
		t.Errorf("%d levels below many/", n)
	}
}

// A walk can be resumed from its position string alone.
func TestResume(t *testing.T) {
	s := New(Limits{})
	var want []string
	for i := range 300 {
		name := fmt.Sprintf("%d/%d/%d", i%7, i%11, i)
		want = append(want, name)
		if err := s.Set(&message.Message{Topic: []byte(name), Payload: []byte("x"), Retain: true}); err != nil {
			t.Fatal(err)
		}
	}
	slices.Sort(want)
	for _, filter := range []string{"#", "+/+/+"} {
		var got []string
		c := s.Walk(filter)
		for done := false; !done; {
			found := make([]WalkResult, 7)
			var n int
			n, done = c.Find(10, found)
			for i := range n {
				var m message.Message
				if found[i].Lend(0, &m) {
					got = append(got, string(m.Topic))
				}
			}
			if !done {
				var ok bool
				if c, ok = s.Resume(filter, c.Position()); !ok {
					t.Fatalf("no place: %q", c.Position())
				}
			}
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("%s: %d of %d topics", filter, len(got), len(want))
		}
	}
	for _, bad := range []string{"", "x", "99:", "-1:a"} {
		if _, ok := s.Resume("#", bad); ok {
			t.Errorf("%q is a place", bad)
		}
	}
}
