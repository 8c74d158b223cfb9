package broker

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// listed returns the sorted identifiers of all matching clients, fetched in pages of the given
// size.
func (r *rig) listed(t *testing.T, q ClientQuery, limit int) (all []string) {
	t.Helper()
	for after := ""; ; after = all[len(all)-1] {
		page, err := r.Directory.SortedClients(t.Context(), &q, after, limit)
		if err != nil || len(page) > limit {
			t.Fatalf("%d clients at limit %d: %v", len(page), limit, err)
		}
		if len(page) == 0 {
			return all
		}
		for _, c := range page {
			all = append(all, c.ID)
		}
	}
}

// Each matching client appears on exactly one page for any page size, and the query excludes all
// other clients.
func TestClientsAreListed(t *testing.T) {
	r := newRig(t, nil)
	var want []string
	var sender *peer
	for i := range 40 {
		id := fmt.Sprintf("c%02d", i)
		want = append(want, id)
		p := r.dial(t, mqtt.V5, id, func(c *mqtt.Connect) {
			if i == 7 {
				c.Properties.SessionExpiry, c.Properties.ReceiveMaximum = 100, 1
				c.Properties.Has = c.Properties.Has.With(mqtt.PropSessionExpiry).With(mqtt.PropReceiveMaximum)
			}
		})
		p.subscribe(fmt.Sprintf("rooms/%d/+", i%4), 1)
		if i == 8 || i == 9 {
			p.subscribe("$share/g/halls/#", 0)
		}
		if i == 0 {
			sender = p
		}
	}
	for id := range uint16(2) { // the second message is queued for the client whose window is 1
		sender.publish(mqtt.Publish{Topic: []byte("rooms/3/lamp"), QoS: 1, PacketID: id + 1})
	}
	for _, limit := range []int{1, 7, 40, 100} {
		if got := r.listed(t, ClientQuery{}, limit); !slices.Equal(got, want) {
			t.Errorf("in pages of %d: %v", limit, got)
		}
	}
	yes, no := true, false
	for name, c := range map[string]struct {
		q    ClientQuery
		want int
	}{
		"prefix":      {ClientQuery{Prefix: "c1"}, 10},
		"identifier":  {ClientQuery{ID: "c1"}, 0},
		"filter":      {ClientQuery{Filter: "rooms/1/+"}, 10},
		"no filter":   {ClientQuery{Filter: "rooms/1/lamp"}, 0},
		"shared":      {ClientQuery{Filter: "$share/g/halls/#"}, 2},
		"of a group":  {ClientQuery{Topic: "halls/9"}, 2},
		"both":        {ClientQuery{Filter: "rooms/1/+", Topic: "rooms/2/lamp"}, 0},
		"of some":     {ClientQuery{Filter: "rooms/1/+", Prefix: "c1"}, 2},
		"topic":       {ClientQuery{Topic: "rooms/1/lamp"}, 10},
		"other topic": {ClientQuery{Topic: "rooms"}, 0},
		"here":        {ClientQuery{Address: netip.MustParsePrefix("127.0.0.0/8")}, 40},
		"elsewhere":   {ClientQuery{Address: netip.MustParsePrefix("10.0.0.0/8")}, 0},
		"connected":   {ClientQuery{Connected: &yes}, 40},
		"away":        {ClientQuery{Connected: &no}, 0},
		"lasting":     {ClientQuery{Persistent: true}, 1},
		"user":        {ClientQuery{User: "anna"}, 0},
		"behind":      {ClientQuery{Waiting: 1}, 1},
		"far behind":  {ClientQuery{Waiting: 2}, 0},
	} {
		if got := r.listed(t, c.q, 3); len(got) != c.want {
			t.Errorf("%s: %v, want %d", name, got, c.want)
		}
	}
}

// A client's subscriptions can span several pages, and each is listed once.
func TestSubscriptionsAreListed(t *testing.T) {
	r := newRig(t, nil)
	var want []string
	for i := range 4 {
		p := r.dial(t, mqtt.V5, fmt.Sprint(i), nil)
		for k := range 25 {
			p.subscribe(fmt.Sprintf("a/%d/%02d", i, k), 1)
			want = append(want, fmt.Sprintf("%d a/%d/%02d", i, i, k))
		}
	}
	for _, limit := range []int{1, 10, 25, 26, 1000} {
		var got []string
		for next := (SubscriptionCursor{}); ; {
			var page []SubscriptionInfo
			page, next = r.Directory.Subscriptions(&ClientQuery{}, next, limit)
			for _, s := range page {
				got = append(got, s.Client+" "+s.Filter)
			}
			if next == (SubscriptionCursor{}) {
				break
			}
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("in pages of %d: %d of %d, %v", limit, len(got), len(want), got)
		}
	}
	var got []string
	for next, more := (SubscriptionCursor{}), true; more; more = next != (SubscriptionCursor{}) {
		var page []SubscriptionInfo
		page, next = r.Directory.Subscriptions(&ClientQuery{ID: "2"}, next, 7)
		for _, s := range page {
			got = append(got, s.Client+" "+s.Filter)
		}
	}
	slices.Sort(got)
	if own := slices.DeleteFunc(slices.Clone(want), func(s string) bool { return s[:2] != "2 " }); len(own) == 0 || !slices.Equal(got, own) {
		t.Errorf("of one client: %v, want %v", got, own)
	}
	if got, _ := r.Directory.Subscriptions(&ClientQuery{Topic: "a/2/07"}, SubscriptionCursor{}, 9); len(got) != 1 || got[0].Client != "2" {
		t.Errorf("of one topic: %v", got)
	}
}

// An operator can disconnect a client, which receives the reason code, and can also end its
// session.
func TestOperatorDisconnects(t *testing.T) {
	r := newRig(t, nil)
	lasting := func(c *mqtt.Connect) {
		c.CleanStart = false
		c.Properties.SessionExpiry = 100
		c.Properties.Has = c.Properties.Has.With(mqtt.PropSessionExpiry)
	}
	for _, ends := range []bool{false, true} {
		p := r.dial(t, mqtt.V5, "a", lasting)
		if found, err := r.Disconnect(t.Context(), "a", ends); !found || err != nil {
			t.Fatal(found, err)
		}
		h, body := p.closed()
		if h.Type != mqtt.DISCONNECT || len(body) == 0 || mqtt.ReasonCode(body[0]) != mqtt.AdministrativeAction {
			t.Errorf("told %v %x", h.Type, body)
		}
		if there := r.find("a") != nil; there == ends {
			t.Errorf("the session is there: %v", there)
		}
	}
	r.dial(t, mqtt.V5, "a", lasting).c.Close()
	// Wait until the broker notices the disconnect.
	for r.Count(Disconnects+Counter(session.Lost)) == 0 {
	}
	if found, err := r.Disconnect(t.Context(), "a", false); found || err != nil {
		t.Error("a client that is away was disconnected", err)
	}
	if found, err := r.Disconnect(t.Context(), "a", true); !found || err != nil || r.find("a") != nil {
		t.Error("the session of a client that is away is still there", found, err)
	}
	if found, _ := r.Disconnect(t.Context(), "b", true); found {
		t.Error("nobody was disconnected")
	}
}

// Refusals can be listed by client and by address, newest first.
func TestRefusalsAreListed(t *testing.T) {
	r := newRig(t, nil)
	p := r.dial(t, mqtt.V5, "a", nil)
	for i := range 3 {
		p.publish(mqtt.Publish{Topic: []byte("$SYS/x"), QoS: 1, PacketID: uint16(i + 1)})
	}
	list := r.Refusals().List("a", netip.Addr{}, 10)
	if len(list) != 1 || list[0].What != "publish refused" || list[0].Times != 3 || list[0].About != "$SYS/x" || list[0].Why == "" || list[0].Last == 0 {
		t.Errorf("%+v", list)
	}
	if len(r.Refusals().List("b", netip.Addr{}, 10))+len(r.Refusals().List("", netip.MustParseAddr("10.0.0.1"), 10)) > 0 {
		t.Error("refusals of others")
	}
}
