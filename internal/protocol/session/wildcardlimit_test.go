package session

import (
	"fmt"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// mixed returns a filter with "+" at each level whose bit is set in plus.
func mixed(levels int, plus uint) string {
	l := make([]string, levels)
	for i := range l {
		if l[i] = "w"; plus>>i&1 == 1 {
			l[i] = "+"
		}
	}
	return strings.Join(l, "/")
}

// The number of wildcard filters is unlimited as long as any one topic can match only a few of
// them.
func TestFilterFormsAreBounded(t *testing.T) {
	r := newRig(t)
	r.limits.MaxFilterForms = 256
	r.connect(connect5(true))
	subscribe := func(filter string) mqtt.ReasonCode {
		code, _, err := r.Subscribe(&Subscription{Filter: filter})
		if err != nil {
			t.Fatal(err)
		}
		return code
	}
	for plus := range uint(1 << 6) {
		want(t, "up to six levels", subscribe(mixed(6, plus)), mqtt.GrantedQoS0)
	}
	for i := range 10_000 {
		want(t, "of one form", subscribe(fmt.Sprintf("fleet/%d/+/state", i)), mqtt.GrantedQoS0)
	}
	granted := 0
	for plus := range uint(1 << 12) {
		if !subscribe(mixed(16, plus)).IsError() {
			granted++
		}
	}
	if granted == 0 || granted > 32 {
		t.Errorf("%d filters of many forms are granted", granted)
	}
	want(t, "no wildcard", subscribe(mixed(16, 0)), mqtt.GrantedQoS0)
	for plus := range uint(1 << 12) {
		r.Unsubscribe(mixed(16, plus))
	}
	want(t, "when there is room again", subscribe(mixed(16, 0xfff)), mqtt.GrantedQoS0)
}

// Adding and removing filters in any order leaves no pattern counts behind.
func TestFilterFormsAreRemovedWithFilters(t *testing.T) {
	rng := tier.NewRand(t)
	x := subscriptionIndex{at: map[string]int{}, forms: wildcardPatternCounts{}}
	subs := make([]*Subscription, 0, 200)
	for i := range 100 {
		f := mixed(1+i%7, uint(i))
		subs = append(subs, &Subscription{Filter: f + "/#"}, &Subscription{Filter: fmt.Sprintf("$share/%d/%s", i, f)})
	}
	for _, order := range [][]int{rng.Perm(len(subs)), rng.Perm(len(subs))} {
		for _, i := range order {
			n := x.formsWith(subs[i])
			if x.add(subs[i]); len(x.forms) != n {
				t.Fatalf("%d forms with %s, foretold %d", len(x.forms), subs[i].Filter, n)
			}
		}
		for _, i := range rng.Perm(len(subs)) {
			x.subtractTotals(subs[i])
		}
		if len(x.forms)+len(x.groups) != 0 {
			t.Errorf("%d forms, %d groups are left", len(x.forms), len(x.groups))
		}
	}
}
