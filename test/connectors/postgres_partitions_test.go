package connectors

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Rows without a partition wait, however well another route works. Only a newer row of their own
// route shows that they are wrong.
func TestPostgresMissingPartition(t *testing.T) {
	t.Parallel()
	db := database.StartPostgres(t)
	db.Query(`CREATE TABLE readings (month int) PARTITION BY LIST (month); CREATE TABLE other (month int);
		CREATE TABLE january PARTITION OF readings FOR VALUES IN (1)`)
	s := startSite(t, "url="+db.URL()+"?sslmode=disable",
		"out=[{from: readings/#, to: readings, columns: {month: payload}}, {from: other/#, to: other, columns: {month: payload}}]")
	s.publish("readings/a", "1")
	s.drain(0)
	for _, device := range []string{"a", "b", "a"} {
		s.publish("readings/"+device, "2")
	}
	for range 20 { // long enough to convict a message that fails among others
		s.publish("other/c", "2")
		time.Sleep(150 * time.Millisecond)
	}
	waitUntil(t, "the other route's rows are written", func() bool { return db.Query("SELECT count(*) FROM other") == "20" })
	if cause := s.waitForState("waiting"); !strings.Contains(cause, "no partition") || s.state().SetAside > 0 {
		t.Fatalf("the connector is at %+v", s.state())
	}
	db.Query("CREATE TABLE february PARTITION OF readings FOR VALUES IN (2)")
	s.callAPI("POST", "/try")
	s.drain(0)

	s.publish("readings/a", "1970")
	s.waitForState("waiting")
	s.publish("readings/b", "2")
	s.drain(1)
	if s.waitForState("sending"); db.Query("SELECT count(*) FROM readings") != "5" {
		t.Errorf("the table has %s rows", db.Query("SELECT count(*) FROM readings"))
	}
}

// The other route needs more rows than the sender buffers, and must get them in batches.
func TestPostgresRowWithoutPartitionDoesNotSlowOtherRoutes(t *testing.T) {
	tier.SkipInGate(t, "waits for several retries")
	t.Parallel()
	db := database.StartPostgres(t)
	db.Query(`CREATE TABLE readings (month int) PARTITION BY LIST (month); CREATE TABLE other (month int, batch bigint DEFAULT txid_current());
		CREATE TABLE january PARTITION OF readings FOR VALUES IN (1)`)
	s := startSite(t, "url="+db.URL()+"?sslmode=disable",
		"out=[{from: readings/#, to: readings, columns: {month: payload}}, {from: other/#, to: other, columns: {month: payload}}]")
	s.publish("readings/a", "1")
	s.drain(0)
	s.publish("readings/a", "1970")
	s.waitForState("waiting")
	const rows = 4000
	c := s.join("burst")
	for i := range rows {
		c.Write(wire.Publish{Topic: "other/c", Payload: strconv.Itoa(i)}.Bytes(wire.V5))
	}
	waitUntil(t, "the other route's rows are written", func() bool { return db.Query("SELECT count(*) FROM other") == strconv.Itoa(rows) })
	if batches, _ := strconv.Atoi(db.Query("SELECT count(DISTINCT batch) FROM other")); batches > rows/4 {
		t.Errorf("%d rows took %d transactions", rows, batches)
	}
	s.publish("readings/a", "1")
	s.drain(1)
}
