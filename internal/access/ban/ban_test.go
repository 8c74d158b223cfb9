package ban

import (
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/session"
)

func TestIndex(t *testing.T) {
	all := []Ban{{Client: "door", Until: 100}, {Client: "lamp", Flapping: true}, {User: "eve"}, {Network: netip.MustParsePrefix("10.1.0.0/16")}}
	index := NewIndex(all)
	for _, c := range []struct {
		now               int64
		id, user, address string
		banned, flapping  bool
	}{
		{now: 99, id: "door", banned: true},
		{now: 100, id: "door"},
		{id: "lamp", banned: true, flapping: true},
		{id: "lamp", user: "eve", banned: true}, // the stricter ban decides about the will
		{id: "x", address: "10.1.2.3", banned: true},
		{id: "x", address: "10.2.2.3"},
	} {
		address, _ := netip.ParseAddr(c.address)
		err := index.Check(c.now, c.id, c.user, address)
		if (err != nil) != c.banned || (err == ErrFlapping) != c.flapping {
			t.Errorf("%+v: %v", c, err)
		}
	}
	if ofClientIDs, ofOthers := index.Compare(NewIndex(all[1:])); !ofClientIDs || ofOthers {
		t.Errorf("a new ban of a client ID gives %v and %v", ofClientIDs, ofOthers)
	}
}

func TestFlappingUserIsRefusedInItsTenant(t *testing.T) {
	var d FlappingDetector
	d.SetLimit(FlappingLimit{Connects: 2, Window: time.Minute, ByUser: true, Ban: time.Second})
	for _, id := range []string{"$tenants/a/1", "$tenants/a/2"} {
		if d.IsRefused(0, id, "eve", nil) {
			t.Fatal("refused below the limit")
		}
		d.CountConnect(0, id, "eve", nil)
		d.CountDisconnect(0, id, session.Lost, slog.New(slog.DiscardHandler))
	}
	if !d.IsRefused(999, "$tenants/a/3", "eve", nil) || d.IsRefused(1000, "$tenants/a/3", "eve", nil) || d.IsRefused(0, "$tenants/b/3", "eve", nil) {
		t.Error("the refusal must last one second, in one tenant")
	}
}
