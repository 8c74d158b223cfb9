package quota

import (
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// The connections of a tenant take turns, however many they are and however large their packets.
func TestRateHoldsOverManyConnections(t *testing.T) {
	const rate, size, connections = 1000, 30_000, 20
	q := New([]*Quota{{Name: "each", ClientMatch: rules.ClientMatch{Tenants: []string{"*"}}, Tenant: Limits{Rates: [numRates]int64{Bytes: rate}}}})
	for i := range int64(connections) {
		c, err := q.AddConnection(&access.ClientIdentity{ClientID: "device", Tenant: "acme"}, 0)
		if err != nil {
			t.Fatal(err)
		}
		turn := max(0, i*size*1000/rate-burst.Milliseconds())
		if turn > 0 && c.Reserve(1, size, 0) == 0 || turn > 0 && c.Reserve(1, size, turn-1) == 0 || c.Reserve(1, size, turn) != 0 {
			t.Errorf("connection %d does not get its turn after %v", i, time.Duration(turn)*time.Millisecond)
		}
	}
}

// Many events in one packet wait for all but the last of them.
func TestBatchWaitsForItsOwnCost(t *testing.T) {
	q := New([]*Quota{{Name: "each", ClientMatch: rules.ClientMatch{Tenants: []string{"*"}}, Tenant: Limits{Rates: [numRates]int64{Messages: 10}}}})
	c, _ := q.AddConnection(&access.ClientIdentity{ClientID: "device", Tenant: "acme"}, 0)
	if wait := c.Reserve(51, 0, 0); wait != 4*time.Second {
		t.Errorf("51 messages at 10 per second wait for %v", wait)
	}
}

// A packet that waits for its own user, or is never handled, does not delay other tenants.
func TestWaitingPacketDelaysNoOtherTenant(t *testing.T) {
	const size = 1 << 20
	q := New([]*Quota{{
		Name: "each", ClientMatch: rules.ClientMatch{Tenants: []string{"*"}},
		User: Limits{Rates: [numRates]int64{Bytes: size / 100}}, Together: Limits{Rates: [numRates]int64{Bytes: size}},
	}})
	connect := func(t tenant.ID) *ConnectionQuota {
		c, _ := q.AddConnection(&access.ClientIdentity{ClientID: "device", User: "user", Tenant: t}, 0)
		return c
	}
	var waiting []*ConnectionQuota
	for range 60 {
		c := connect("acme")
		if c.Reserve(1, size, 0) == 0 {
			c.EndReservation()
		}
		waiting = append(waiting, c)
	}
	if wait := connect("globex").Reserve(1, 1, 0); wait > minPause {
		t.Errorf("another tenant waits for %v", wait)
	}
	for _, c := range waiting {
		c.Release(0)
	}
	if wait := connect("acme").Reserve(1, 1, 100_000); wait != 0 {
		t.Errorf("the user waits %v for packets that were never handled", wait)
	}
}
