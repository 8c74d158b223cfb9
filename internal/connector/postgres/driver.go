// Package postgres is the kind of connector that writes each message to PostgreSQL exactly once.
package postgres

import (
	"context"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/platform/pgurl"
	"github.com/millrace-mq/millrace/internal/queues"
)

func init() {
	driver.Register(config.KindPostgres, driver.Kind{
		New:            func(c *driver.Instance) driver.Driver { return &connector{c} },
		Check:          checkURL,
		RowFormat:      func(*config.Connector) *driver.RowFormat { return &tableRows },
		ShowAddress:    showDatabaseAddress,
		ListHosts:      listHostParameter,
		HasSlowBatches: true,
	})
}

// connector is the driver.Driver of a PostgreSQL connector.
type connector struct{ *driver.Instance }

// NewOpener implements driver.Driver.
func (c *connector) NewOpener(ps driver.Sender) driver.Opener { return &postgresWriter{c: c, ps: ps} }

func checkURL(address config.URL) error {
	_, err := pgurl.Parse(string(address))
	return err
}

// showDatabaseAddress includes the name of the database, unless that looks like a parameter.
func showDatabaseAddress(_ config.URL, u *url.URL) string {
	if strings.Contains(u.Path, "=") {
		return u.Scheme + "://" + u.Host
	}
	return u.Scheme + "://" + u.Host + u.Path
}

func listHostParameter(u *url.URL) []string {
	if !u.Query().Has("host") {
		return nil
	}
	return strings.Split(u.Query().Get("host"), ",")
}

// postgresWriter opens the sinks of one sender, and keeps its checkpoint.
type postgresWriter struct {
	c         *connector
	ps        driver.Sender
	verifying atomic.Bool // see postgresSink.verifyIfDue

	mu      sync.Mutex  // acquired after the sender's lock
	written writeRecord // guarded by mu
}

var _ driver.Checkpointer = (*postgresWriter)(nil)

func (pw *postgresWriter) IsVerifying() bool { return pw.verifying.Load() }

func (pw *postgresWriter) TakeChange() *queues.GroupCheckpoint {
	pw.mu.Lock()
	defer pw.mu.Unlock()
	return pw.written.takeChange()
}

func (pw *postgresWriter) RecordSent(offset uint64) {
	pw.mu.Lock()
	defer pw.mu.Unlock()
	pw.written.recordSent(offset)
}

func (pw *postgresWriter) Reset() {
	pw.mu.Lock()
	defer pw.mu.Unlock()
	pw.written = writeRecord{}
}

func (pw *postgresWriter) Digest(topic, payload []byte, storedAt int64) int64 {
	return digestOf(topic, payload, storedAt)
}

func (pw *postgresWriter) VerifyIfDue(ctx context.Context, s driver.Sink) error {
	return s.(*postgresSink).verifyIfDue(ctx)
}
